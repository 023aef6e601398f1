use super::*;
use crate::accounts::AtEnd;

fn request(waiting: u32, in_flight: u32) -> Request {
    let subject = Subject::Function(FunctionName::new("f").unwrap());
    Request { subject, waiting, ahead: 0, unused: 0, in_flight, ended: 0, costs: Costs::default() }
}

fn limits(per_second: Option<u64>, in_flight: Option<u64>) -> Limits {
    Limits { per_second, in_flight, ..Limits::default() }
}

#[test]
fn nodes_share_the_calls_in_flight() {
    let limits = limits(None, Some(10));
    let mut quota = Quota::default();
    for (at, node, waiting, in_flight, granted) in [
        (0, 1, 7, 0, 7),
        (1, 2, 7, 0, 3),
        // Node 1 reports that 5 of its calls have ended.
        (2, 1, 0, 2, 0),
        (3, 2, 9, 3, 5),
        (4, 1, 1, 2, 0),
        // Node 2 is silent, so its calls count no longer.
        (6_000, 1, 9, 1, 9),
    ] {
        let grant = quota.grant(
            &limits,
            Funds::Unlimited,
            None,
            NodeId(node),
            &request(waiting, in_flight),
            Millis(at),
        );
        assert_eq!(grant.calls, granted, "at {at}");
        let limit = grant.refusal.map(|refusal| refusal.limit);
        assert_eq!(limit, (granted < waiting).then_some(Limit::InFlight(10)), "at {at}");
    }
}

#[test]
fn nodes_share_the_calls_per_second() {
    let limits = limits(Some(100), None);
    let mut quota = Quota::default();
    let mut admitted = BTreeMap::new();
    // The steps do not fit the time between two calls, so that it is not always the same node that comes at the right time.
    for now in (0..10_000).step_by(7) {
        // Node 3 has twice the demand of the others, and the order changes.
        for node in [1, 2, 3, 3].into_iter().cycle().skip(now / 7 % 4).take(4) {
            let now = Millis(u64::try_from(now).unwrap());
            let grant = quota.grant(&limits, Funds::Unlimited, None, NodeId(node), &request(1, 0), now);
            *admitted.entry(node).or_insert(0) += grant.calls;
            if let Some(refusal) = grant.refusal {
                assert!(refusal.retry_after.0 <= 1000, "{refusal:?}");
            }
        }
    }
    assert!((999..=1000).contains(&admitted.values().sum::<u32>()), "{admitted:?}");
    assert!(admitted.values().all(|calls| *calls > 150), "{admitted:?}");
}

fn money(amount: u128) -> Decimal {
    Decimal::from_trillionths(amount)
}

/// The request of a node that has reserved `reserved`, for calls that may cost `waiting`.
fn costly(reserved: u128, waiting: &[u128]) -> Request {
    let costs = waiting.iter().copied().map(money).collect();
    let costs = Costs { waiting: costs, reserved: money(reserved), ..Costs::default() };
    Request { costs, ..request(waiting.len().try_into().unwrap(), 0) }
}

#[test]
fn calls_wait_while_reservations_cover_what_is_left() {
    let mut quota = Quota::default();
    for (at, left, node, reserved, waiting, granted) in [
        // The last call that is granted may exceed what is left.
        (0, 100, 1, 0, &[30, 30, 30, 30, 30][..], 4),
        (1, 100, 2, 0, &[1], 0),
        (2, 100, 3, 0, &[0, 0], 2),
        // Two calls of node 1 have cost less than they reserved. The nodes get what is free in the order in which they waited.
        (3, 90, 1, 60, &[30, 30], 1),
        (4, 90, 1, 60, &[30], 0),
        (5, 90, 2, 0, &[1], 1),
        (6, 90, 1, 60, &[30], 1),
        // A silent node's reservations count no longer, and one call always fits.
        (6_000, 1, 3, 0, &[1_000, 1], 1),
        // Nor does it keep its turn.
        (6_200, 2_000, 2, 0, &[1], 1),
    ] {
        let request = costly(reserved, waiting);
        let grant = quota.grant(
            &Limits::default(),
            Funds::Left(money(left)),
            None,
            NodeId(node),
            &request,
            Millis(at),
        );
        assert_eq!(grant.calls as usize, granted, "at {at}");
        assert_eq!(grant.reserved, money(waiting[..granted].iter().sum()), "at {at}");
        let limit = grant.refusal.map(|refusal| refusal.limit);
        assert_eq!(limit, (granted < waiting.len()).then_some(Limit::Reserved), "at {at}");
    }
}

#[test]
fn running_calls_renew_from_what_nobody_has_reserved_and_before_new_ones() {
    let mut quota = Quota::default();
    for (at, node, reserved, renewal, waiting, renewed, granted) in [
        (0, 1, 0, 0, &[60][..], 0, 1),
        (1, 2, 10, 20, &[], 20, 0),
        (2, 2, 30, 20, &[], 10, 0),
        // The call of node 1 has ended. What it releases is kept for the running one.
        (3, 1, 0, 0, &[60], 0, 0),
        (250, 2, 40, 10, &[], 10, 0),
        (600, 1, 0, 0, &[60], 0, 1),
    ] {
        let mut request = costly(reserved, waiting);
        request.costs.renewal = money(renewal);
        let left = money(100);
        let grant = quota.grant(
            &Limits::default(),
            Funds::Left(left),
            Some(left),
            NodeId(node),
            &request,
            Millis(at),
        );
        assert_eq!((grant.renewed, grant.calls), (money(renewed), granted), "at {at}");
    }
}

#[test]
fn calls_ahead_take_a_small_part_of_what_is_left() {
    for (left, calls) in [(10_000, 51), (810, 11), (50, 1)] {
        let mut request = Request { ahead: 50, ..costly(0, &[10]) };
        request.costs.ahead = money(10);
        let funds = Funds::Left(money(left));
        let grant = Quota::default().grant(&Limits::default(), funds, None, NodeId(1), &request, Millis(1));
        assert_eq!((grant.calls, grant.reserved), (calls, money(10 * u128::from(calls))), "{left}");
    }
}

#[test]
fn what_is_used_up_refuses_or_throttles() {
    for (limit, granted) in
        [(Limit::Budget(money(1)), 0), (Limit::Credit, 0), (Limit::Throttled(money(1)), 1)]
    {
        let funds = Funds::UsedUp(Refusal { limit, retry_after: Millis(77) });
        let grant = Quota::default().grant(
            &Limits::default(),
            funds,
            None,
            NodeId(1),
            &costly(0, &[5, 5]),
            Millis(1),
        );
        assert_eq!((grant.calls, grant.refusal.unwrap().limit), (granted, limit));
    }
}

#[test]
fn each_warning_is_given_once() {
    let mut quota = Quota::default();
    let budget = Budget { amount: "2".parse().unwrap(), at_end: AtEnd::Warn };
    let steps =
        [("0.9", None), ("1", Some(50)), ("1.1", None), ("2.5", Some(100)), ("0", None), ("1.6", Some(80))];
    for (spent, warning) in steps {
        let balance = Balance { spent: spent.parse().unwrap(), ..Balance::default() };
        assert_eq!(quota.warning(&budget, &balance), warning, "{spent}");
    }
}
