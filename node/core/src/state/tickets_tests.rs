//! Deployments that overlap, and routes that move.

use super::*;
use crate::accounts::{Caller, KeyHash, Role};
use crate::functions::{Program, Route, Spec};
use crate::ids::{ChangeId, ClusterId, KeyId, NodeId};
use crate::tickets::{LIFETIME, PER_MINUTE_MAX, TICKETS_SINCE, TicketId, Tickets};
use crate::units::Millis;

const ACCOUNTS: [&str; 3] = ["root", "ann", "bob"];

fn cluster() -> ClusterState {
    let mut state = ClusterState { version: TICKETS_SINCE, ..ClusterState::default() };
    let hash = KeyHash::of("x");
    state.execute(&Command::Bootstrap { cluster: ClusterId(1), key: KeyId(1), hash }).unwrap();
    for (name, key) in ACCOUNTS.into_iter().zip(1..).skip(1) {
        let account = name.parse().unwrap();
        let id = KeyId(key);
        let create = accounts::Command::Create { name: name.parse().unwrap(), role: Role::Developer };
        let key = accounts::Command::CreateKey {
            account,
            id,
            hash,
            expires_at: None,
            name: None,
            encrypted: None,
            person: None,
            scope: None,
        };
        for command in [create, key] {
            state.execute(&Command::Accounts(command)).unwrap();
        }
    }
    state
}

fn route(name: &str) -> Route {
    Route { host: format!("{name}.test"), prefix: String::new(), alias: None }
}

/// Executes `VERB NAME [WORD]`.
fn send(state: &mut ClusterState, who: &str, id: Option<TicketId>, line: &str) -> CommandResult {
    use functions::Command as F;
    state.clock = state.clock + Millis(1);
    let words: Vec<_> = line.split(' ').collect();
    let name = || words[1].parse().unwrap();
    let by = who.parse().unwrap();
    let command = match words[0] {
        "issue" => Command::Tickets(tickets::Command::Issue),
        "claim" => Command::Tickets(tickets::Command::Claim { subjects: vec![Subject::Function(name())] }),
        "delete" => Command::Functions(F::Delete { name: name(), force: true }),
        "give" => Command::Functions(F::SetOwner { name: name(), owner: words[2].parse().unwrap() }),
        "take" => Command::Functions(F::TakeRoutes { name: name(), routes: vec![route(words[2])], by }),
        "demote" => Command::Accounts(accounts::Command::SetRole {
            name: words[1].parse().unwrap(),
            role: Role::User,
        }),
        verb => {
            let routes: Vec<_> = (verb == "host").then(|| route(words[2])).into_iter().collect();
            let spec = Spec { routes, ..Spec::new(Program::Command(vec![words[2].into()]).into()) };
            let change = ChangeId(state.clock.0);
            Command::Functions(F::Put {
                name: name(),
                spec,
                owner: by,
                change,
                image: None,
                restart: false,
                if_version: None,
            })
        }
    };
    let key = KeyId(ACCOUNTS.iter().position(|known| *known == who).unwrap() as u64 + 1);
    let ticket = id.map(|id| Ticket { id, force: false });
    state.execute(&command.by(Caller { account: who.parse().unwrap(), key }).with_ticket(ticket))
}

fn issue(state: &mut ClusterState) -> Option<TicketId> {
    match send(state, "root", None, "issue") {
        Ok(Reply::Issued { ticket }) => Some(ticket),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_change_is_refused_after_a_later_one() {
    let earlier = 0;
    let same = 1;
    let later = 2;
    let none = 3;
    for (who, ticket, meanwhile, own, is_refused) in [
        ("root", later, "put f b", "put f c", true),
        ("root", later, "put f b", "put f b", false),
        ("root", later, "put f b", "claim f", true),
        ("root", later, "put g b", "put f c", false),
        ("root", later, "put g b", "put g c", true),
        ("root", later, "put g b", "delete g", true),
        ("root", later, "delete f", "put f a", true),
        ("root", later, "claim f", "put f c", true),
        ("root", later, "claim f", "delete f", true),
        ("root", later, "claim old", "take f shop", true),
        ("root", later, "demote ann", "demote ann", true),
        ("root", none, "put f b", "put f c", true),
        ("root", none, "put f a", "put f c", false),
        ("root", none, "give f ann", "put f c", true),
        ("root", same, "put f b", "put f c", false),
        ("root", earlier, "put f b", "put f c", false),
        ("ann", earlier, "put g b", "put g c", true),
        ("ann", later, "claim f", "put f c", false),
        ("ann", later, "claim g", "put g c", false),
    ] {
        let state = &mut cluster();
        for line in ["put f a", "host old shop"] {
            send(state, "root", None, line).unwrap();
        }
        assert_eq!(state.tickets, Tickets::default(), "earlier cluster versions cannot store marks");
        let ids = [issue(state), issue(state), issue(state), None];
        send(state, who, ids[ticket], meanwhile).unwrap();
        match send(state, "root", ids[same], own) {
            Err(Rejection::Stale(_)) if is_refused => {}
            result => assert!(result.is_ok() && !is_refused, "{who} {ticket} {meanwhile}, {own}: {result:?}"),
        }
        let repeated = issue(state);
        send(state, "root", repeated, own).unwrap();
    }
}

#[test]
fn deleting_a_free_name_cancels_the_deployments_that_the_caller_would_manage() {
    for (version, who, line, is_cancelled) in [
        (CANCELLATIONS_SINCE, "ann", "delete f", true),
        (CANCELLATIONS_SINCE, "root", "delete f", true),
        (CANCELLATIONS_SINCE, "bob", "delete f", false),
        (CANCELLATIONS_SINCE, "ann", "delete g", false),
        (TICKETS_SINCE, "root", "delete f", false),
    ] {
        let state = &mut ClusterState { version, ..cluster() };
        let earlier = issue(state);
        let deleted = send(state, who, None, line);
        assert!(matches!(deleted, Err(Rejection::NotFound { .. })), "{who} {line}: {deleted:?}");
        let later = issue(state);
        let put = send(state, "ann", earlier, "put f a");
        assert_eq!(matches!(put, Err(Rejection::Stale(_))), is_cancelled, "{who} {line}: {put:?}");
        assert_eq!(state.functions.get("f").is_none(), is_cancelled, "{who} {line}");
        send(state, "ann", later, "put f b").unwrap();
    }
}

#[test]
fn a_ticket_that_a_restore_has_lost_stays_invalid() {
    let backup = ClusterState { version: crate::version::SUPPORTED.newest, ..cluster() };
    let old = &mut backup.clone();
    let lost = issue(old);
    let restored = &mut ClusterState { clock: old.clock, ..backup };
    restored.execute(&Command::Recover { cluster: ClusterId(2), founder: NodeId(1) }).unwrap();
    send(restored, "root", None, "put f a").unwrap();
    let fresh = issue(restored);
    assert!(matches!(send(restored, "root", lost, "put f b"), Err(Rejection::Stale(_))));
    send(restored, "root", fresh, "put f b").unwrap();
}

#[test]
fn tickets_expire_and_are_limited() {
    let state = &mut cluster();
    let old = issue(state);
    send(state, "root", old, "put forgotten a").unwrap();
    assert!((0..PER_MINUTE_MAX).all(|_| send(state, "ann", None, "issue").is_ok()));
    assert!(matches!(send(state, "ann", None, "issue"), Err(Rejection::Rate { .. })));
    send(state, "ann", None, "put f a").unwrap();
    state.clock = state.clock + LIFETIME + LIFETIME;
    for id in [old, Some(TicketId(u64::MAX))] {
        assert!(matches!(send(state, "root", id, "put g a"), Err(Rejection::Stale(_))));
    }
    send(state, "ann", None, "issue").unwrap();
    assert!(!format!("{:?}", state.tickets).contains("forgotten"));
}

#[test]
fn a_route_moves_between_functions_of_one_owner_without_a_version() {
    let state = &mut cluster();
    let actions = [Action::Manage].into();
    let grant =
        accounts::Command::Grant { account: "bob".parse().unwrap(), pattern: "*".parse().unwrap(), actions };
    state.execute(&Command::Accounts(grant)).unwrap();
    for (who, line, is_accepted, holder) in [
        ("root", "host old shop", true, "old"),
        ("root", "give old ann", true, "old"),
        ("ann", "put new a", true, "old"),
        ("bob", "put other a", true, "old"),
        ("bob", "take other shop", false, "old"),
        ("ann", "take other shop", false, "old"),
        ("ann", "take new free", false, "old"),
        ("ann", "take new shop", true, "new"),
        ("ann", "take new shop", true, "new"),
        ("ann", "delete old", true, "new"),
    ] {
        assert_eq!(send(state, who, None, line).is_ok(), is_accepted, "{who} {line}");
        assert_eq!(state.functions.route("shop.test", "/").unwrap().0.as_str(), holder, "{who} {line}");
    }
    assert_eq!(state.functions.get("new").unwrap().current().number, 1);
}
