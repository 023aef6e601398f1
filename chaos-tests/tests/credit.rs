//! Prepaid credit through the API of a real cluster.

use anyhow::ensure;
use muster_api::{Action, CreateKey, Plan, Role};
use muster_chaos::{Cluster, Settings, functions};
use muster_client::Client;
use muster_testing::wait::{DEADLINE, until};

async fn warnings(client: &Client) -> Vec<String> {
    let problems = client.cluster().await.unwrap().problems;
    problems.into_iter().map(|problem| problem.code).filter(|code| code.starts_with("credit_")).collect()
}

#[test]
async fn billing_tops_up_its_customer_who_sees_the_balance_and_what_it_covers() {
    let cluster = Cluster::start(Settings::default()).await.unwrap();
    let admin = cluster.client();
    admin.put_function("echo", &functions::faulty("echo")).await.unwrap();
    admin.wait_ready("echo", DEADLINE).await.unwrap();
    let plan =
        r#"{"model": "per_invocation", "currency": "EUR", "prices": {"million_invocations": "1000000"}}"#;
    admin.put_plan("flat", &serde_json::from_str::<Plan>(plan).unwrap()).await.unwrap();
    admin.create_account("finance", Role::Billing).await.unwrap();
    let finance_key = admin.create_key("finance", &CreateKey::default()).await.unwrap().key;
    let finance = cluster.client_of(&[2], &finance_key);
    finance.create_account("acme", Role::Invoker).await.unwrap();
    finance.assign_plan("acme", "flat", None).await.unwrap();
    let key = finance.create_key("acme", &CreateKey::default()).await.unwrap().key;
    admin.put_grant("acme", "echo", &[Action::Invoke]).await.unwrap();
    let acme = cluster.client_of(&[3], &key);
    assert!(!acme.credit("acme").await.unwrap().prepaid);

    assert!(!finance.add_credit("acme", "1.10", Some("payment-1")).await.unwrap().repeated);
    assert!(admin.add_credit("acme", "1.10", Some("payment-1")).await.unwrap().repeated);
    for (client, account, amount, reference, status) in [
        (&finance, "acme", "2", "payment-1", 409),
        (&finance, "acme", "0", "payment-2", 400),
        (&finance, "acme", "1", " ", 400),
        (&acme, "acme", "1", "payment-2", 403),
        (&admin, "nobody", "1", "payment-2", 404),
    ] {
        let refusal = client.add_credit(account, amount, Some(reference)).await.unwrap_err();
        assert_eq!(refusal.status(), Some(status), "{refusal}");
    }
    assert!(warnings(&acme).await.is_empty());

    cluster.await_applied().await.unwrap();
    assert_eq!(cluster.invoke(1, &key, "echo", "").await.unwrap().status, 200);
    let is_charged = || async {
        let credit = acme.credit("acme").await?;
        ensure!(credit.balance == "0.1" && credit.low && credit.top_ups.len() == 1, "{credit:?}");
        Ok(())
    };
    until("the invocation is taken from the credit", is_charged).await.unwrap();
    cluster.await_applied().await.unwrap();
    assert_eq!(warnings(&acme).await, ["credit_low"]);
    assert_eq!(warnings(&finance).await, ["credit_low"]);
    assert!(warnings(&admin).await.is_empty());
    let credit = acme.statement("acme", &Default::default()).await.unwrap().credit.unwrap();
    assert_eq!([credit.covered, credit.due_rounded], ["1", "0.00"]);
    assert_eq!(acme.statement("acme", &Default::default()).await.unwrap().total, "1");

    assert_eq!(finance.add_credit("acme", "5", None).await.unwrap().balance, "5.1");
    assert!(warnings(&finance).await.is_empty());
    finance.end_credit("acme").await.unwrap();
    assert!(!acme.credit("acme").await.unwrap().prepaid);
    let audit = admin.audit(None, None).await.unwrap();
    let actions: Vec<_> = audit
        .iter()
        .map(|record| record.action.as_str())
        .filter(|action| action.starts_with("credit."))
        .collect();
    assert_eq!(actions, ["credit.add", "credit.add", "credit.end"]);
}
