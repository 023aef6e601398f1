//! What the upgrade to cluster version 20 does to roles.

use muster_core::Command;
use muster_core::accounts::{self, IN_PERSON, Role, Verdict};

use crate::closed::{before_the_upgrade, run};
use crate::world::account;

#[test]
fn a_role_from_before_the_upgrade_follows_a_rule_downwards_unless_an_admin_chose_it() {
    use Role::{Admin, Developer, Operator, User};
    for (first, by_admin, rule, expected) in [
        (Admin, None, User, User),
        (Operator, None, Developer, Developer),
        (Developer, None, Developer, Developer),
        // The record of an admin who demoted the account may be gone.
        (User, None, Admin, User),
        (Admin, Some(User), Admin, User),
        (User, Some(Operator), User, Operator),
    ] {
        let mut world = before_the_upgrade();
        let name = account("ann");
        let mut commands = vec![accounts::Command::SignIn {
            name: name.clone(),
            role: Some(first),
            subject: Some("i#s".into()),
        }];
        commands.extend(by_admin.map(|role| accounts::Command::SetRole { name: name.clone(), role }));
        for command in commands {
            run(&mut world, |_| Command::Accounts(command)).unwrap();
        }
        let mut world = world.upgraded();
        let verdict = Verdict { role: Some(rule), as_of: IN_PERSON };
        run(&mut world, |_| Command::Accounts(accounts::Command::Judge { name, verdict })).unwrap();
        assert_eq!(world.state.accounts.get("ann").unwrap().role, expected, "{first}, {by_admin:?}, {rule}");
    }
}
