//! Statements as CSV: the lines as they are, or in the columns of FOCUS 1.0, which tools for cloud costs read
//! (<https://focus.finops.org>).

use muster_core::statement::{Item, Line, Statement};
use muster_core::units::Timestamp;
use muster_util::time::{month, time};

/// Who provides and invoices the service.
const PROVIDER: &str = "Muster";

/// One row per line.
pub(super) fn csv(statement: &Statement) -> String {
    let mut text = "account,period,plan,currency,item,function,quantity,unit,price,amount\n".to_owned();
    for line in &statement.lines {
        write_row(
            &mut text,
            &[
                statement.account.as_str(),
                &month(line.month),
                plan(statement, line),
                &statement.currency.to_string(),
                line.item.name(),
                &function(line),
                &line.quantity(),
                line.item.unit(),
                &line.price(),
                &line.amount.to_string(),
            ],
        );
    }
    text
}

/// One row per line, in the columns of FOCUS 1.0.
pub(super) fn focus(statement: &Statement) -> String {
    let names: Vec<&str> = COLUMNS.iter().map(|(name, _)| *name).collect();
    let mut text = String::new();
    write_row(&mut text, &names);
    for line in &statement.lines {
        let values: Vec<String> = COLUMNS.iter().map(|(_, value)| value(statement, line)).collect();
        write_row(&mut text, &values);
    }
    text
}

type Value = fn(&Statement, &Line) -> String;

/// The columns in the order of the specification. `focus-validator` 1.0.0 has other names for five of them, which follow
/// at the end.
const COLUMNS: [(&str, Value); 48] = [
    ("AvailabilityZone", |_, _| String::new()),
    ("BilledCost", |_, line| line.amount.to_string()),
    ("BillingAccountId", |statement, _| statement.account.to_string()),
    ("BillingAccountName", |statement, _| statement.account.to_string()),
    ("BillingCurrency", |statement, _| statement.currency.to_string()),
    ("BillingPeriodEnd", |statement, _| to_second(statement.month.next().start())),
    ("BillingPeriodStart", |statement, _| to_second(statement.month.start())),
    ("ChargeCategory", |_, line| category(line).to_owned()),
    // Usage of a month whose statement was final already.
    (
        "ChargeClass",
        |statement, line| {
            if line.month == statement.month { String::new() } else { "Correction".to_owned() }
        },
    ),
    ("ChargeDescription", |_, line| line.item.name().replace('_', " ")),
    ("ChargeFrequency", |_, line| frequency(line).to_owned()),
    ("ChargePeriodEnd", |_, line| {
        to_second(line.span.as_ref().map_or(line.month.next().start(), |span| span.end))
    }),
    ("ChargePeriodStart", |_, line| {
        to_second(line.span.as_ref().map_or(line.month.start(), |span| span.start))
    }),
    ("CommitmentDiscountCategory", |_, _| String::new()),
    ("CommitmentDiscountId", |_, _| String::new()),
    ("CommitmentDiscountName", |_, _| String::new()),
    ("CommitmentDiscountStatus", |_, _| String::new()),
    ("CommitmentDiscountType", |_, _| String::new()),
    ("ConsumedQuantity", |_, line| if category(line) == "Usage" { line.quantity() } else { String::new() }),
    ("ConsumedUnit", |_, line| if category(line) == "Usage" { line.item.unit() } else { "" }.to_owned()),
    ("ContractedCost", |_, line| line.amount.to_string()),
    ("ContractedUnitPrice", |_, line| unit_price(line)),
    ("EffectiveCost", |_, line| line.amount.to_string()),
    ("InvoiceIssuerName", |_, _| PROVIDER.to_owned()),
    ("ListCost", |_, line| line.amount.to_string()),
    ("ListUnitPrice", |_, line| unit_price(line)),
    ("PricingCategory", |_, _| "Standard".to_owned()),
    ("PricingQuantity", |_, line| line.quantity()),
    ("PricingUnit", |_, line| line.item.unit().to_owned()),
    ("ProviderName", |_, _| PROVIDER.to_owned()),
    ("PublisherName", |_, _| PROVIDER.to_owned()),
    ("RegionId", |_, _| String::new()),
    ("RegionName", |_, _| String::new()),
    ("ResourceId", |_, line| function(line)),
    ("ResourceName", |_, line| function(line)),
    ("ResourceType", |_, line| if line.function.is_some() { "Function" } else { "" }.to_owned()),
    ("ServiceCategory", |_, line| if line.item == Item::Packages { "Storage" } else { "Compute" }.to_owned()),
    ("ServiceName", |_, _| "Muster Functions".to_owned()),
    ("SkuId", |_, line| line.item.name().to_owned()),
    ("SkuPriceId", |statement, line| format!("{}/{}", plan(statement, line), line.item.name())),
    ("SubAccountId", |_, _| String::new()),
    ("SubAccountName", |_, _| String::new()),
    ("Tags", |_, _| "{}".to_owned()),
    ("ChargeType", |_, line| category(line).to_owned()),
    ("InvoiceIssuer", |_, _| PROVIDER.to_owned()),
    ("Provider", |_, _| PROVIDER.to_owned()),
    ("Publisher", |_, _| PROVIDER.to_owned()),
    ("ResourceID", |_, line| function(line)),
];

fn plan<'a>(statement: &'a Statement, line: &'a Line) -> &'a str {
    line.plan.as_ref().unwrap_or(&statement.plan).as_str()
}

/// FOCUS has no fractions of seconds.
fn to_second(at: Timestamp) -> String {
    time(Timestamp(at.0 - at.0 % 1000)).replace(".000", "")
}

fn category(line: &Line) -> &'static str {
    match line.item {
        Item::Minimum => "Purchase",
        Item::Correction => "Adjustment",
        _ => "Usage",
    }
}

fn frequency(line: &Line) -> &'static str {
    match line.item {
        Item::Minimum => "Recurring",
        Item::Correction => "One-Time",
        _ => "Usage-Based",
    }
}

/// A correction has no unit price.
fn unit_price(line: &Line) -> String {
    if line.item == Item::Correction { String::new() } else { line.price() }
}

/// Spreadsheets take a text that begins with `-` for a formula, unless an apostrophe precedes it. No other name can begin
/// like a formula.
fn function(line: &Line) -> String {
    let name = line.function.as_ref().map_or("", |name| name.as_str());
    if name.starts_with('-') { format!("'{name}") } else { name.to_owned() }
}

/// No value needs quotes: all are names, numbers, times or constants.
fn write_row(text: &mut String, values: &[impl AsRef<str>]) {
    for (at, value) in values.iter().enumerate() {
        debug_assert!(!value.as_ref().contains([',', '"', '\n']), "{} needs quotes", value.as_ref());
        if at > 0 {
            text.push(',');
        }
        text.push_str(value.as_ref());
    }
    text.push('\n');
}

#[cfg(test)]
mod tests {
    use muster_core::plans::Currency;
    use muster_core::units::Month;

    use super::*;

    /// Each kind of line.
    fn statement() -> Statement {
        let december = Month(56 * 12 + 11);
        let line = |item, function: Option<&str>, month, units, price: &str, amount: &str| Line {
            item,
            function: function.map(|name| name.parse().unwrap()),
            month,
            units,
            plan_price: price.parse().unwrap(),
            amount: amount.parse().unwrap(),
            reason: None,
            plan: None,
            span: None,
        };
        let lines = vec![
            line(Item::Invocations, Some("resize"), december, 3, "20", "0.00006"),
            line(Item::BurstStartup, Some("resize"), december, 144_000, "0.0001", "0.000014062"),
            // Names that begin like a formula and like a negative number.
            line(Item::BusyTime, Some("-A1"), december, 288_000, "0.0000166667", "0.000004688"),
            line(Item::InstanceTime, Some("-1"), Month(december.0 - 1), 1, "0", "0"),
            line(Item::Packages, None, december, 1_500_000_000_000, "0.1", "0.15"),
            line(Item::Minimum, None, december, 1, "4.849922", "4.849922"),
            line(Item::Correction, None, december, 1, "0", "-2.5"),
        ];
        Statement {
            account: "alice".parse().unwrap(),
            month: december,
            plan: "team".parse().unwrap(),
            currency: Currency::new("EUR").unwrap(),
            total: lines.iter().map(|line| line.amount).sum(),
            lines,
            closed: true,
        }
    }

    #[test]
    fn lines_as_csv() {
        let expected = "\
account,period,plan,currency,item,function,quantity,unit,price,amount
alice,2026-12,team,EUR,invocations,resize,3,invocation,0.00002,0.00006
alice,2026-12,team,EUR,burst_startup,resize,0.140625,GiB-second,0.0001,0.000014062
alice,2026-12,team,EUR,busy_time,'-A1,0.28125,GiB-second,0.0000166667,0.000004688
alice,2026-11,team,EUR,instance_time,'-1,0.0000009765625,GiB-second,0,0
alice,2026-12,team,EUR,packages,,1.5,GiB-month,0.1,0.15
alice,2026-12,team,EUR,minimum,,1,month,4.849922,4.849922
alice,2026-12,team,EUR,correction,,1,correction,-2.5,-2.5
";
        assert_eq!(csv(&statement()), expected);
    }

    #[test]
    fn a_line_has_its_own_plan_and_period() {
        let mut statement = statement();
        let start = statement.month.start();
        statement.lines[5].plan = Some("earlier".parse().unwrap());
        statement.lines[5].span = Some(start..Timestamp(start.0 + 86_400_123));
        assert!(csv(&statement).contains("2026-12,earlier,EUR,minimum,"));
        let focus = focus(&statement);
        assert!(
            focus.contains("Recurring,2026-12-02T00:00:00Z,2026-12-01T00:00:00Z,")
                && focus.contains("earlier/minimum")
        );
    }

    /// The `focus-validator` 1.0.0 of PyPI accepts this file as FOCUS 1.0. After a change, check it again: `focus-validator
    /// --validate-version 1.0 --data-file …/focus.csv`, in the `site-packages` folder, where it finds its currencies.
    #[test]
    fn focus_columns_are_those_that_the_validator_accepted() {
        assert_eq!(focus(&statement()), include_str!("focus.csv"));
    }
}
