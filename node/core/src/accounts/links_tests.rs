use super::*;
use crate::accounts::{Command, Role};
use crate::ids::{Incarnation, NodeId};
use crate::units::Timestamp;
use crate::{Applied, ClusterState, Entry, ProposalId};

const ISSUER: &str = "https://id.example";

/// Each command takes a millisecond.
#[derive(Default)]
struct World {
    state: ClusterState,
    now: u64,
}

fn account(name: &str) -> AccountName {
    name.parse().unwrap()
}

impl World {
    fn accepts(&mut self, command: Command) -> bool {
        self.now += 1;
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: self.now };
        let commands = [crate::Command::Accounts(command)].into();
        match self.state.apply(&Entry { at: Timestamp(self.now), proposal, commands }) {
            Applied::Results(results) => results[0].is_ok(),
            Applied::Repeated => panic!("each proposal has its own number"),
        }
    }

    fn signs_up(&mut self, name: &str, subject: &str) -> bool {
        let subject = Some(format!("{ISSUER}#{subject}").into());
        self.accepts(Command::SignIn { name: account(name), role: None, subject })
    }

    fn account_of(&self, subject: &str, name: &str) -> Option<&str> {
        let found = self.state.accounts.of_person(&Link::subject(ISSUER, subject), Some(&account(name)));
        found.map(AccountName::as_str)
    }
}

#[test]
fn a_person_keeps_the_accounts_of_earlier_versions_and_gets_no_further_one() {
    let mut world = World::default();
    world.state.version = LINKS_SINCE.previous();
    assert!(world.signs_up("zoe", "a#1") && world.signs_up("ann", "a#1") && world.signs_up("bob", "2"));
    world.state.version = LINKS_SINCE;
    assert!(!world.signs_up("anna", "a#1"));
    assert!(world.signs_up("zoe", "a#1") && world.signs_up("anna", "3"));
    for (name, expected) in [("zoe", "zoe"), ("ann", "ann"), ("free", "ann"), ("bob", "ann")] {
        assert_eq!(world.account_of("a#1", name), Some(expected), "{name}");
    }
    assert_eq!(world.state.accounts.get("zoe").unwrap().link(), Some(Link::subject(ISSUER, "a#1")));
    assert!(world.accepts(Command::Unlink { name: account("ann") }));
    assert_eq!(world.account_of("a#1", "ann"), Some("zoe"));
}

#[test]
fn of_two_simultaneous_claims_one_succeeds() {
    let mut world = World::default();
    world.state.version = LINKS_SINCE;
    let email = Link::email(ISSUER, "ann@acme.example");
    let claim = |subject: &str| Command::ClaimLink {
        name: account("ann"),
        email: email.clone(),
        subject: subject.into(),
    };
    assert!(world.signs_up("bob", "bob"));
    assert!(world.accepts(Command::Create { name: account("ann"), role: Role::User }));
    assert!(world.accepts(Command::Link { name: account("ann"), link: email.clone() }));
    assert!(!world.accepts(claim("bob")), "bob has an account");
    assert!(world.accepts(claim("1")));
    assert!(!world.accepts(claim("2")));
    assert_eq!(world.account_of("1", "other"), Some("ann"));
    assert_eq!(world.account_of("2", "ann"), None);

    assert!(world.accepts(Command::Delete { name: account("ann") }));
    assert!(world.accepts(Command::Create { name: account("ann"), role: Role::Admin }));
    assert_eq!(world.account_of("1", "ann"), None, "a link ends with its account");
}
