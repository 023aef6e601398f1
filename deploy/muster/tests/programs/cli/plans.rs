//! Scheduled prices and plans, and corrections, with a real node.

use serde_json::Value;

use crate::cli::live::Live;

/// Each change as its account or price, and its year.
fn scheduled(live: &Live) -> String {
    let one = |change: &Value| {
        let what = change["account"].as_str().or(change["terms"]["minimum"].as_str()).unwrap();
        format!("{what} {:.4}", change["from"].as_str().unwrap())
    };
    live.json("plans scheduled").as_array().unwrap().iter().map(one).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_date_that_has_passed_means_now() {
    let live = Live::start();
    let plan = |more: &str| format!("name = 'team'\nmodel = 'per_invocation'\ncurrency = 'EUR'\n{more}");
    live.write("c/team.toml", &plan("minimum = '1'\nfrom = 2020-01-01"));
    live.write("c/dave.toml", "name = 'dave'\nplan = 'team'\nplan_from = 2020-01-01");
    live.write("other.toml", &plan("minimum = '2'\nfrom = 'now'"));
    for (before, key) in [
        ("plans", "plan_from"),
        ("plans assign dave per-invocation", "plan_from"),
        ("accounts delete dave --yes", "plan_from"),
        ("plans set other.toml", "from"),
    ] {
        live.ok(before);
        let ran = live.run("apply c");
        let notes = ran.stderr.matches(&format!("`{key}` (2020-01-01) has passed")).count();
        assert_eq!((ran.status, notes), (0, 1), "{before}: {}", ran.stderr);
        assert_eq!(live.json("accounts show dave")["plan"], "team");
        let shown = live.ok("plans show team");
        assert!(shown.contains("minimum = \"1\"") && !shown.contains("2020-01-01"), "{shown}");
        let again = live.run("apply c");
        assert!(again.stdout.contains("no changes") && !again.stderr.contains("has passed"), "{before}");
    }
    live.write("c/yen.toml", "name = 'yen'\nmodel = 'per_invocation'\ncurrency = 'JPY'");
    live.write("c/dave.toml", "name = 'dave'\nplan = 'yen'\nplan_from = 2020-01-01");
    live.fails("apply c", 1, "`plan_from`: the account `dave` pays this month in EUR");
    live.write("c/team.toml", &plan("from = '24h'"));
    live.fails("apply c", 2, "`from` must be a date");
    live.fails("correct dave 1 --holder 7 --reason x", 1, "there is no holder 7 of the name `dave`");
}

#[test]
fn what_is_scheduled_is_seen_moved_and_cancelled() {
    let live = Live::start();
    let apply = |prices: &str, plan: &str| {
        live.write(
            "c/team.toml",
            &format!("name = 'team'\nmodel = 'per_invocation'\ncurrency = 'EUR'\n{prices}"),
        );
        live.write("c/dave.toml", &format!("name = 'dave'\n{plan}"));
        live.ok("apply c");
        assert!(live.ok("apply c").contains("no changes"), "{prices}");
        scheduled(&live)
    };
    assert_eq!(apply("minimum = '1'", "plan = 'instance-time'"), "");
    for (minimum, year) in [(5, 2092), (5, 2094), (6, 2095), (6, 2091)] {
        let prices = format!("minimum = '{minimum}'\nfrom = {year}-01-01");
        let plan = format!("plan = 'team'\nplan_from = {year}-01-01");
        assert_eq!(apply(&prices, &plan), format!("dave {year}, {minimum} {year}"));
    }
    for line in ["plans", "plans show team", "accounts show dave", "plans scheduled --account dave"] {
        assert!(live.ok(line).contains("2091-01-01"), "{line}");
    }

    live.ok("plans assign dave per-invocation --from 2097-01-01");
    live.fails("plans move --account dave --to 2093-01-01", 1, "choose one");
    live.ok("plans move --account dave --from 2091-01-01 --to 2093-01-01");
    live.ok("plans move team --to 2096-01-01");
    assert_eq!(scheduled(&live), "dave 2093, 6 2096, dave 2097");
    live.ok("plans cancel --account dave --from 2093-01-01");
    assert_eq!(apply("minimum = '1'", "plan = 'instance-time'"), "dave 2097");
    assert_eq!(apply("minimum = '1'", "plan = 'instance-time'\nplan_from = 'now'"), "");

    live.fails("correct dave -1 --reason late --month 2020-01", 1, "closed");
    live.ok("accounts delete dave --yes");
    live.fails("correct dave -7 --reason goodwill", 1, "add --deleted");
    live.ok("correct dave -7 --reason goodwill --deleted");
    assert_eq!(live.json("statement dave --deleted")["total"], "-7");
}

#[test]
fn prices_of_units_are_shown_wherever_a_plan_is() {
    let live = Live::start();
    let plan = |from: &str, price: &str| {
        format!(
            "name = 'team'\nmodel = 'per_invocation'\ncurrency = 'usd'\nfrom = '{from}'\n\
             functions.alpha.million_units = {{ pages = '{price}' }}"
        )
    };
    assert!(!live.ok("plans").contains("PER MILLION"));
    live.write("c/team.toml", &plan("now", "0.61"));
    live.write("later.toml", &plan("2091-01-01", "0.72"));
    for (line, price) in [
        ("plans set c/team.toml", "0.61"),
        ("plans", "0.61 USD"),
        ("plans show team", "0.61"),
        ("plans set later.toml", "0.72"),
        ("plans scheduled", "0.72 USD"),
    ] {
        let shown = live.ok(line);
        assert!(shown.lines().any(|row| row.contains("pages") && row.contains(price)), "{line}: {shown}");
    }
    assert_eq!(live.json("plans scheduled")[0]["terms"]["currency"], "USD");
    live.ok("apply c");
    assert!(live.ok("apply c").contains("no changes"));
}
