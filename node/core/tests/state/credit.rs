//! Prepaid credit: single cases, and its conservation in random histories.

use std::collections::BTreeMap;

use muster_core::accounts::{self, Role};
use muster_core::ids::{ChangeId, FunctionName, Incarnation, InstanceId, NodeId, PlanName};
use muster_core::instances::{self, LaunchCause, Trigger};
use muster_core::ledger::{self, Usage, UsageRow, closing_step};
use muster_core::plans::{self, Amount, Currency, Prices, TieredPrice};
use muster_core::state::AccountScope::{self, Deleted, Present};
use muster_core::statement::Statement;
use muster_core::units::{Month, Timestamp};
use muster_core::{Command, CommandResult, Reply};
use proptest::prelude::*;

use crate::generator::{self, FREE};
use crate::world::{LAUNCH, World, account, without_usage};

const DAY: u64 = 86_400_000;
const NOVEMBER: Month = Month(56 * 12 + 10);

/// Alice's account. Each command comes 10 ms after the one before.
struct Shop {
    world: World,
    now: u64,
}

impl Shop {
    /// With the plan `p1`. An invocation costs 1 with it, and 2 with `p2`.
    fn new() -> Self {
        let mut shop = Shop { world: without_usage().upgraded(), now: LAUNCH };
        for (plan, each, minimum, code) in
            [("p1", 1, "0", "EUR"), ("p2", 2, "0", "EUR"), ("least", 1, "31", "EUR"), ("usd", 1, "0", "USD")]
        {
            let million_invocations = TieredPrice::flat(format!("{each}000000").parse().unwrap());
            let prices =
                Prices { million_invocations, minimum: minimum.parse().unwrap(), ..generator::prices(FREE) };
            shop.put(plan, code, prices);
        }
        shop.assign("p1", None).unwrap();
        shop
    }

    fn apply(&mut self, command: Command) -> CommandResult {
        self.now += 10;
        self.world.try_apply(self.now, command)
    }

    fn put(&mut self, plan: &str, code: &str, prices: Prices) {
        let name = PlanName::new(plan).unwrap();
        let currency = Currency::new(code).unwrap();
        self.apply(Command::Plans(plans::Command::Put { name, currency, prices, from: None, private: None }))
            .unwrap();
    }

    fn assign(&mut self, plan: &str, from: Option<Timestamp>) -> CommandResult {
        let plan = PlanName::new(plan).unwrap();
        self.apply(Command::Plans(plans::Command::Assign { account: account("alice"), plan, from }))
    }

    fn top_up(&mut self, reference: &str, amount: &str) -> CommandResult {
        let reference = reference.to_owned();
        self.apply(Command::Ledger(ledger::Command::TopUp {
            account: account("alice"),
            reference,
            amount: amount.parse().unwrap(),
        }))
    }

    fn end(&mut self) {
        self.apply(Command::Ledger(ledger::Command::EndCredit { account: account("alice") })).unwrap();
    }

    fn invoke(&mut self, invocations: u64) {
        self.record(invocations, self.now + 10);
    }

    fn record(&mut self, invocations: u64, used_at: u64) {
        let row = UsageRow {
            account: account("alice"),
            function: FunctionName::new("f").unwrap(),
            instance: InstanceId(1),
            hour: Timestamp(used_at).hour(),
            usage: Usage { invocations, ..Usage::default() },
            tenant: None,
            detail: ledger::RowDetail::default(),
        };
        let record = ledger::Command::RecordUsage {
            node: NodeId(1),
            incarnation: Incarnation(1),
            batch: self.now,
            rows: vec![row],
        };
        self.apply(Command::Ledger(record)).unwrap();
    }

    fn correct(&mut self, amount: &str) {
        let correction = ledger::Command::Correct {
            account: account("alice"),
            change: ChangeId(self.now),
            amount: amount.parse().unwrap(),
            reason: "goodwill".to_owned(),
        };
        self.apply(Command::Ledger(correction)).unwrap();
    }

    fn close(&mut self) {
        while let Some(step) = closing_step(&self.world.state, Timestamp(self.now).month()) {
            self.apply(Command::Ledger(step)).unwrap();
        }
    }

    fn balance(&self) -> Amount {
        self.world.state.credit_balance(&account("alice"), Timestamp(self.now)).unwrap_or_default().amount
    }

    fn left(&self) -> Option<String> {
        self.world.state.credit_left(&account("alice"), Timestamp(self.now)).map(|left| left.to_string())
    }

    fn statement(&self, month: Month, scope: AccountScope) -> Statement {
        self.world.state.statement(&account("alice"), month, None, scope, Timestamp(self.now)).unwrap()
    }

    /// `COVERED of TOTAL`.
    fn covered(&self, month: Month, scope: AccountScope) -> String {
        let Statement { covered, total, .. } = self.statement(month, scope);
        format!("{} of {total}", covered.map_or("nothing".to_owned(), |covered| covered.to_string()))
    }
}

#[test]
fn a_reference_counts_once_even_a_year_later() {
    let mut shop = Shop::new();
    assert!(shop.top_up("refund", "-1").is_err());
    assert_eq!(shop.left(), None);
    assert_eq!(shop.top_up("a", "10"), Ok(Reply::Done));
    shop.now += 365 * DAY;
    shop.close();
    assert_eq!(shop.top_up("a", "10.00"), Ok(Reply::Unchanged));
    assert!(shop.top_up("a", "11").unwrap_err().to_string().contains("a top-up of 10"));
    assert_eq!(shop.top_up("b", "10"), Ok(Reply::Done));
    assert_eq!(shop.top_up("undo b", "-10"), Ok(Reply::Done));
    assert_eq!(shop.left().unwrap(), "10");
}

#[test]
fn earlier_usage_is_invoiced_even_if_it_is_recorded_late() {
    let mut shop = Shop::new();
    shop.invoke(3);
    shop.now += 10 * DAY;
    shop.invoke(2);
    let november = shop.statement(NOVEMBER, Present);
    shop.top_up("a", "10").unwrap();
    shop.record(1, shop.now - DAY);
    shop.invoke(4);
    assert_eq!(shop.statement(NOVEMBER, Present), november);
    assert_eq!(shop.covered(NOVEMBER, Present), "nothing of 3");
    assert_eq!(shop.covered(NOVEMBER.next(), Present), "4 of 7");
    assert_eq!(shop.left().unwrap(), "6");
}

#[test]
fn a_running_instance_is_covered_from_the_top_up_on() {
    let mut shop = Shop::new();
    // The instance has an eighth of a GiB, and so costs 1 a second.
    shop.put(
        "time",
        "EUR",
        Prices { gib_second: TieredPrice::flat("8".parse().unwrap()), ..generator::prices(FREE) },
    );
    let plan = PlanName::new("time").unwrap();
    let owner = account("owner");
    shop.apply(Command::Plans(plans::Command::Assign { account: owner.clone(), plan, from: None })).unwrap();
    let place = instances::Command::Place {
        instance: InstanceId(1),
        function: FunctionName::new("f").unwrap(),
        version: 1,
        by_version: false,
        node: NodeId(1),
        cause: LaunchCause { trigger: Trigger::Queued, accounts: vec![(owner.clone(), 1)] },
        tenant: None,
    };
    shop.apply(Command::Instances(place)).unwrap();
    shop.now += 60_000;
    let top_up = ledger::Command::TopUp {
        account: owner.clone(),
        reference: "a".to_owned(),
        amount: "10".parse().unwrap(),
    };
    shop.apply(Command::Ledger(top_up)).unwrap();
    let left = shop.world.state.credit_left(&owner, Timestamp(shop.now + 4001));
    assert_eq!(left.unwrap().to_string(), "6");
}

#[test]
fn credit_runs_low_and_the_next_top_up_pays_an_overdraft() {
    let mut shop = Shop::new();
    shop.top_up("a", "10").unwrap();
    for (invocations, amount, is_low, is_used_up) in
        [(8, "2", false, false), (1, "1", true, false), (1, "0", true, true), (2, "-2", true, true)]
    {
        shop.invoke(invocations);
        let balance = shop.world.state.credit_balance(&account("alice"), Timestamp(shop.now)).unwrap();
        assert_eq!(
            (balance.amount.to_string().as_str(), balance.is_low, balance.is_used_up),
            (amount, is_low, is_used_up)
        );
    }
    assert_eq!(shop.left().unwrap(), "0");
    shop.top_up("b", "5").unwrap();
    assert_eq!(shop.left().unwrap(), "3");
}

#[test]
fn a_minimum_is_taken_when_its_month_ends() {
    let mut shop = Shop::new();
    let december = NOVEMBER.next();
    shop.assign("least", Some(december.start())).unwrap();
    shop.top_up("a", "100").unwrap();
    shop.now += 10 * DAY;
    shop.invoke(4);
    assert_eq!(shop.left().unwrap(), "96");
    shop.now = december.next().start().0;
    assert_eq!(shop.left().unwrap(), "69");
    shop.close();
    assert_eq!(shop.left().unwrap(), "69");
    assert_eq!(shop.covered(december, Present), "31 of 31");
}

#[test]
fn credit_covers_a_minimum_only_from_the_creation_of_its_account() {
    let mut shop = Shop::new();
    let december = NOVEMBER.next();
    let carol = account("carol");
    let create = accounts::Command::Create { name: carol.clone(), role: Role::User };
    let plan = PlanName::new("least").unwrap();
    let assign = plans::Command::Assign { account: carol.clone(), plan, from: Some(december.start()) };
    let amount = "100".parse().unwrap();
    let top_up = ledger::Command::TopUp { account: carol.clone(), reference: "a".to_owned(), amount };
    for command in [Command::Accounts(create), Command::Plans(assign), Command::Ledger(top_up)] {
        shop.world.apply(december.start().0 + 21 * DAY, command);
    }
    let left = shop.world.state.credit_left(&carol, december.next().start());
    assert_eq!(left.unwrap().to_string(), "90");
}

#[test]
fn a_deleted_account_owes_its_overdraft_and_passes_nothing_on() {
    for (used, covered) in [(4, "4 of 4"), (12, "10 of 12")] {
        let mut shop = Shop::new();
        shop.top_up("a", "10").unwrap();
        shop.invoke(used);
        shop.apply(Command::Accounts(accounts::Command::Delete { name: account("alice") })).unwrap();
        shop.apply(Command::Accounts(accounts::Command::Create { name: account("alice"), role: Role::User }))
            .unwrap();
        assert_eq!(shop.left(), None);
        assert_eq!(shop.covered(NOVEMBER, Present), "nothing of 0");
        assert_eq!(shop.top_up("a", "1"), Ok(Reply::Done));
        assert_eq!(shop.left().unwrap(), "1");
        assert_eq!(shop.covered(NOVEMBER, Deleted), covered);
    }
}

#[test]
fn credit_keeps_its_currency() {
    let mut shop = Shop::new();
    let december = Some(NOVEMBER.next().start());
    shop.top_up("a", "10").unwrap();
    assert!(shop.assign("usd", december).unwrap_err().to_string().contains("credit of 10 EUR"));
    shop.end();
    assert!(shop.assign("usd", december).is_err());
    shop.top_up("refund", "-10").unwrap();
    shop.assign("usd", december).unwrap();
    assert!(shop.top_up("b", "10").unwrap_err().to_string().contains("from EUR to USD"));
}

proptest! {
    /// The oracle is a wallet and an invoice in whole euros, which know nothing of months.
    #[test]
    fn credit_and_invoices_add_up(steps in proptest::collection::vec((0..9_u8, 1..20_u64), 1..60)) {
        let mut shop = Shop::new();
        let mut is_prepaid = false;
        let mut price = 1;
        let mut wallet = 0_i128;
        let mut invoiced = 0_i128;
        let mut paid = BTreeMap::new();
        let mut closed = BTreeMap::new();
        for (step, size) in steps {
            let mut cost = 0;
            match step {
                0 => {
                    shop.top_up(&size.to_string(), &size.to_string()).unwrap();
                    if paid.insert(size, i128::from(size)).is_none() {
                        wallet += i128::from(size);
                        is_prepaid = true;
                    }
                }
                1 | 2 => {
                    shop.invoke(size);
                    cost = price * i128::from(size);
                }
                3 => {
                    cost = i128::from(size) - 10;
                    shop.correct(&cost.to_string());
                }
                4 => {
                    price = i128::from(size % 2 + 1);
                    shop.assign(&format!("p{price}"), None).unwrap();
                }
                5 => shop.now += size * DAY,
                6 => shop.close(),
                7 => shop.world.state = crate::decoded(&crate::bytes(&shop.world.state)),
                _ => {
                    shop.end();
                    is_prepaid = false;
                    invoiced -= wallet.min(0);
                    wallet = wallet.max(0);
                }
            }
            if is_prepaid {
                wallet -= cost;
            } else {
                invoiced += cost;
            }
            let months = (NOVEMBER.0..=Timestamp(shop.now).month().0).map(Month);
            let statements: Vec<_> = months.map(|month| shop.statement(month, Present)).collect();
            let due: Amount = statements.iter().map(Statement::due).sum();
            let covered: Amount = statements.iter().filter_map(|one| one.covered).sum();
            prop_assert_eq!(shop.balance().to_string(), wallet.to_string());
            prop_assert_eq!(shop.left(), is_prepaid.then(|| wallet.max(0).to_string()));
            prop_assert_eq!(due.to_string(), invoiced.to_string());
            prop_assert_eq!(covered.to_string(), (paid.values().sum::<i128>() - wallet).to_string());
            for statement in statements.into_iter().filter(|one| one.closed) {
                let first = closed.entry(statement.month).or_insert_with(|| statement.clone());
                prop_assert_eq!(&*first, &statement);
            }
        }
    }
}
