//! Statements as CSV, with the lines as they are.

use muster_core::ids::TenantId;
use muster_core::statement::{Line, Statement};
use muster_util::time::month;

/// One row per line.
pub(super) fn csv(statement: &Statement) -> String {
    let has_tenants = has_tenants(statement);
    let mut text =
        header("account,period,plan,currency,item,function,quantity,unit,price,amount", has_tenants);
    for line in statement.lines.iter().chain(&statement.credit_line()) {
        let mut row = vec![
            statement.account.to_string(),
            month(line.month),
            plan(statement, line).to_owned(),
            statement.currency.to_string(),
            line.item.name().to_owned(),
            function(line),
            line.quantity(),
            as_text(line.unit()),
            line.price(),
            line.amount.to_string(),
        ];
        row.extend(has_tenants.then(|| tenant(line)));
        write_row(&mut text, &row);
    }
    text
}

pub(super) fn has_tenants(statement: &Statement) -> bool {
    statement.lines.iter().any(|line| line.tenant.is_some())
}

/// Only a file with tenants has a column for them, so that existing imports keep working.
pub(super) fn header(columns: &str, has_tenants: bool) -> String {
    format!("{columns}{}\n", if has_tenants { ",tenant" } else { "" })
}

/// An id that begins with a digit may look like a date or a time, such as `1 Jan` or `3 pm`.
pub(super) fn tenant(line: &Line) -> String {
    match line.tenant.as_ref().map(TenantId::as_str) {
        Some(id) if id.starts_with(|c: char| c.is_ascii_digit()) => format!("'{id}"),
        Some(id) => as_text(id),
        None => String::new(),
    }
}

pub(super) fn plan<'a>(statement: &'a Statement, line: &'a Line) -> &'a str {
    line.plan.as_ref().unwrap_or(&statement.plan).as_str()
}

/// Spreadsheets take a text that begins with `-` for a formula, unless an apostrophe precedes it. No other name can begin
/// like a formula.
fn function(line: &Line) -> String {
    let name = line.function.as_ref().map_or("", |name| name.as_str());
    if name.starts_with('-') { format!("'{name}") } else { name.to_owned() }
}

/// Puts an apostrophe before a string that readers would take for a formula, number, date, boolean or missing value.
pub(super) fn as_text(text: &str) -> String {
    let is_misread = text.parse::<f64>().is_ok()
        || !text.contains(char::is_alphabetic)
        || ["true", "false", "null", "none", "na"].iter().any(|word| word.eq_ignore_ascii_case(text));
    // In many locales a spreadsheet begins a new cell at each semicolon, even within quotes.
    let parts = text.split(';').enumerate().map(|(at, part)| {
        if begins_formula(part) || at == 0 && is_misread { format!("'{part}") } else { part.to_owned() }
    });
    parts.into_iter().collect::<Vec<_>>().join(";")
}

fn begins_formula(text: &str) -> bool {
    let text = text.trim_start_matches(|c: char| c.is_whitespace() || c == '"');
    text.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
}

/// Quotes values as RFC 4180 does.
pub(super) fn write_row(text: &mut String, values: &[impl AsRef<str>]) {
    for (at, value) in values.iter().map(AsRef::as_ref).enumerate() {
        if at > 0 {
            text.push(',');
        }
        if value.contains([',', ';', '"', '\n', '\r']) {
            text.push_str(&format!("\"{}\"", value.replace('"', "\"\"")))
        } else {
            text.push_str(value)
        }
    }
    text.push('\n');
}

#[cfg(test)]
pub(super) mod tests {
    use muster_core::plans::Currency;
    use muster_core::statement::Item;
    use muster_core::units::{Month, Timestamp};

    use super::super::focus::{Version, focus};
    use super::*;

    /// Each kind of line.
    pub(in crate::statements) fn statement() -> Statement {
        let december = Month(56 * 12 + 11);
        let line = |item, function: Option<&str>, month, units, price: &str, amount: &str| Line {
            item,
            unit: None,
            function: function.map(|name| name.parse().unwrap()),
            tenant: None,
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
            covered: None,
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
    fn credit_is_a_last_row() {
        let prepaid = Statement { covered: "2".parse().ok(), ..statement() };
        assert_eq!(csv(&prepaid), csv(&statement()) + "alice,2026-12,team,EUR,credit,,1,credit,-2,-2\n");
        let focus = focus([&prepaid], Version::V1_0);
        let last = focus.lines().last().unwrap();
        assert!(last.starts_with(",-2.0,alice,") && last.contains(",Credit,,credit,One-Time,"), "{last}");
    }

    #[test]
    fn units_have_their_names_and_stay_text() {
        let mut statement = statement();
        for (name, cell) in [("completion_tokens", "completion_tokens"), ("true", "'true")] {
            statement.lines[0].item = Item::Units;
            statement.lines[0].unit = name.parse().ok();
            assert!(csv(&statement).contains(&format!("EUR,units,resize,3,{cell},0.00002,0.00006\n")));
            let focus = focus([&statement], Version::V1_0);
            assert!(
                focus.contains(&format!(",3.0,{cell},"))
                    && focus.contains(&format!("team/units/{name}/0.00002"))
            );
        }
    }

    #[test]
    fn tenants_get_a_column_and_stay_text() {
        let mut statement = statement();
        for (id, cell) in
            [("ann", "ann"), ("=1+1", "'=1+1"), ("@a", "'@a"), ("007", "'007"), ("1 Jan", "'1 Jan")]
        {
            statement.lines[0].tenant = Some(id.parse().unwrap());
            let text = csv(&statement);
            let rows: Vec<_> = text.lines().collect();
            assert!(rows[0].ends_with(",amount,tenant") && rows[2].ends_with(",0.000014062,"), "{text}");
            assert!(rows[1].ends_with(&format!(",0.00006,{cell}")), "{text}");
            assert!(focus([&statement], Version::V1_0).contains(&format!(r#","{{""tenant"":""{id}""}}","#)));
        }
    }

    #[test]
    fn a_line_has_its_own_plan_and_period() {
        let mut statement = statement();
        let start = statement.month.start();
        statement.lines[5].plan = Some("earlier".parse().unwrap());
        statement.lines[5].span = Some(start..Timestamp(start.0 + 86_400_123));
        assert!(csv(&statement).contains("2026-12,earlier,EUR,minimum,"));
        let focus = focus([&statement], Version::V1_0);
        assert!(
            focus.contains("Recurring,2026-12-02T00:00:00Z,2026-12-01T00:00:00Z,")
                && focus.contains("earlier/minimum")
        );
    }
}
