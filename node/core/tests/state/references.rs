//! No body reaches an owner that its sender did not choose, and none is kept from one that it did.
//!
//! The model knows *people*: each creation of an account makes a new one. From the state it learns only whether a command
//! was accepted. People also join teams, act as them, make their keys, and visit apps with those keys.

use std::collections::{BTreeMap, BTreeSet};

use muster_core::accounts::{self, Action, Caller, KeyHash, NO_KEY, Pattern, Role};
use muster_core::authority::AuthoritySeed;
use muster_core::calls::{self, CallId, CallKind, Content, NewCall, NextStep, ScheduleKey, WebhookSecret};
use muster_core::functions::{self, Destination, Program, Spec};
use muster_core::ids::{AccountName, ChangeId, FunctionName, KeyId};
use muster_core::ledger::{self, export};
use muster_core::teams::{self as members, MemberRole};
use muster_core::units::{Millis, Timestamp};
use muster_core::visits::{Scope, Visit};
use muster_core::{Command, references};
use proptest::prelude::*;
use proptest::test_runner::TestRunner;

use crate::world::{World, account, example};

const NAMES: usize = 3;
type Person = u64;

/// Accounts and functions are numbered.
#[derive(Clone, Copy, Debug)]
enum Step {
    Deploy {
        by: usize,
        name: usize,
        target: Option<usize>,
        field: u8,
    },
    RollBack {
        name: usize,
        to: usize,
    },
    Delete {
        name: usize,
    },
    Transfer {
        name: usize,
        to: usize,
    },
    Grant {
        to: usize,
        name: usize,
    },
    ReplaceAccount {
        of: usize,
    },
    Send {
        by: usize,
        name: usize,
    },
    Retarget {
        by: usize,
        name: usize,
        target: usize,
        owner: usize,
    },
    Readdress {
        by: usize,
        job: usize,
        owner: usize,
    },
    /// A transfer that takes the targets and the owner's jobs along.
    Move {
        name: usize,
        to: usize,
    },
    SetMember {
        of: usize,
        member: usize,
        role: Option<MemberRole>,
    },
    /// An admin adds a developer.
    Vouch {
        of: usize,
        member: usize,
    },
    /// Makes a key of the team `of`, and visits an app with it.
    Visit {
        of: usize,
    },
}

/// Each with the account whose key is used, if the step is to be taken with `--as`.
fn steps() -> impl Strategy<Value = Vec<(Step, Option<usize>)>> {
    let roles = [None, Some(MemberRole::Viewer), Some(MemberRole::Developer), Some(MemberRole::Manager)];
    let step = (0..27_u8, [0..NAMES, 0..NAMES, 0..NAMES, 0..NAMES]);
    let step = step.prop_map(move |(kind, [by, name, target, owner])| match kind {
        0..6 => Step::Deploy { by, name, target: (kind < 4).then_some(target), field: kind },
        6 => Step::RollBack { name, to: target },
        7..9 => Step::Delete { name },
        9 => Step::Transfer { name, to: by },
        10 => Step::Grant { to: by, name },
        11 => Step::ReplaceAccount { of: by },
        12..14 => Step::Send { by, name },
        14..18 => Step::Retarget { by, name, target, owner },
        18..20 => Step::Readdress { by, job: name, owner },
        20 => Step::Move { name, to: by },
        21..24 => Step::SetMember { of: by, member: name, role: roles[(target + owner).min(3)] },
        24 => Step::Vouch { of: by, member: name },
        _ => Step::Visit { of: by },
    });
    prop::collection::vec((step, prop::option::weighted(0.3, 0..NAMES)), 60..130)
}

fn team(number: usize) -> AccountName {
    account(&format!("team{number}"))
}

fn function(number: usize) -> FunctionName {
    format!("f{number}").parse().unwrap()
}

fn spec(target: Option<usize>, field: u8) -> Spec {
    let mut spec = Spec { public: true, ..Spec::new(Program::Command(vec!["f".into()]).into()) };
    let target = target.map(function);
    match field {
        0 => spec.calls.extend(target),
        1 => spec.background.events_to = target,
        2 => spec.background.on_success = target.map(Destination::Function),
        _ => spec.background.on_failure = target.map(Destination::Function),
    }
    spec
}

fn accepts(world: &mut World, command: Command) -> bool {
    world.try_apply(world.state.clock.0 + 1000, command).is_ok()
}

fn put(world: &World, by: usize, name: usize, spec: Spec) -> Command {
    let name = function(name);
    let owner = team(by);
    let change = ChangeId(world.state.clock.0);
    let image = None;
    let restart = true;
    let if_version = None;
    Command::Functions(functions::Command::Put { name, spec, owner, change, image, restart, if_version })
}

fn create_team(world: &mut World, number: usize) -> bool {
    accepts(world, Command::Accounts(accounts::Command::Create { name: team(number), role: Role::Developer }))
}

fn take(world: &mut World, step: Step) -> bool {
    take_with_key_of(world, step, None)
}

/// Whether the cluster accepts the step. Jobs are numbered as they are accepted, and keys by the clock.
fn take_with_key_of(world: &mut World, step: Step, person: Option<usize>) -> bool {
    let state = &world.state;
    let acting = |by: usize, command| Command::By {
        allowed: None,
        caller: Caller { account: team(person.unwrap_or(by)), key: NO_KEY },
        command: Box::new(command),
        from: None,
        ticket: None,
        acting: person.map(|_| team(by)),
    };
    let command = match step {
        Step::Deploy { by, name, target, field } => acting(by, put(world, by, name, spec(target, field))),
        Step::Move { name, to } => Command::Functions(functions::Command::Transfer(functions::Transfer {
            name: function(name),
            owner: team(to),
            equal: BTreeSet::new(),
            uses_existing: false,
            change: ChangeId(state.clock.0),
        })),
        Step::SetMember { of, member, role } => {
            let member = team(member);
            let team = team(of);
            acting(
                of,
                Command::Teams(match role {
                    Some(role) => members::Command::Put { team, member, role },
                    None => members::Command::Remove { team, member },
                }),
            )
        }
        Step::Vouch { of, member } => Command::Teams(members::Command::Put {
            team: team(of),
            member: team(member),
            role: MemberRole::Developer,
        }),
        Step::Visit { of } => acting(
            of,
            Command::Accounts(accounts::Command::CreateKey {
                account: team(of),
                id: KeyId(state.clock.0),
                hash: KeyHash::of(""),
                expires_at: person.is_none().then(|| state.clock + Millis::from_secs(3600)),
                name: None,
                encrypted: None,
                person: None,
                scope: None,
            }),
        ),
        Step::RollBack { name, to } => Command::Functions(functions::Command::RollBack {
            name: function(name),
            to: Some(to as u64 + 1),
            by: state.owner_of(&function(name)).map_or(team(0), |owner| owner.account),
            change: ChangeId(state.clock.0),
        }),
        Step::Delete { name } => {
            Command::Functions(functions::Command::Delete { name: function(name), force: true })
        }
        Step::Transfer { name, to } => {
            Command::Functions(functions::Command::SetOwner { name: function(name), owner: team(to) })
        }
        Step::Grant { to, name } => Command::Accounts(accounts::Command::Grant {
            account: team(to),
            pattern: Pattern::new(function(name).as_str()).unwrap(),
            actions: [Action::Invoke].into(),
        }),
        Step::ReplaceAccount { of } => {
            let delete = Command::Accounts(accounts::Command::Delete { name: team(of) });
            return accepts(world, delete) && create_team(world, of);
        }
        Step::Send { by, name } => Command::Calls(calls::Command::Accept(job(world, by, name))),
        Step::Retarget { by, name, target, owner } => {
            let target = function(target);
            let function = function(name);
            let owner = team(owner);
            acting(by, Command::References(references::Command::Retarget { function, target, owner }))
        }
        Step::Readdress { by, job, owner } => {
            let call = CallId(job as u128);
            let owner = team(owner);
            acting(by, Command::References(references::Command::Readdress { call, owner }))
        }
    };
    accepts(world, command)
}

fn job(World { state, .. }: &World, by: usize, name: usize) -> NewCall {
    NewCall {
        id: CallId(state.calls.len() as u128),
        account: team(by),
        function: function(name),
        kind: CallKind::Request,
        request: Content::Inline([1].into()),
        key: None,
        worker: None,
        depth: 0,
        order: None,
        not_before: None,
        recipient: if state.version >= references::REFERENCES_SINCE {
            state.owner_of(&function(name))
        } else {
            None
        },
        started_by: None,
        starter_tenant: None,
        authority: None,
        tenant: None,
    }
}

fn teams() -> World {
    let mut world = example();
    assert!((0..NAMES).all(|number| create_team(&mut world, number)));
    world
}

#[derive(Default)]
struct Deployed {
    owner: Person,
    /// The target of each version.
    versions: Vec<Option<usize>>,
    chosen: BTreeMap<usize, Option<Person>>,
}

#[derive(Default)]
struct Model {
    people: [Person; NAMES],
    functions: BTreeMap<usize, Deployed>,
    /// Sender, name and recipient.
    jobs: Vec<(Person, usize, Person)>,
    /// By holder and name, whose function it is for. `None`: the next one's.
    grants: BTreeMap<(Person, usize), Option<Person>>,
    /// By team and member.
    members: BTreeMap<(Person, Person), MemberRole>,
    /// The teams to which an admin has added a member.
    vouched: BTreeSet<Person>,
    /// Each token, with its account and the member who made its key. The account is `None` once the token has ended.
    visits: Vec<(String, Option<Person>, Option<Person>)>,
}

impl Model {
    fn owner(&self, name: usize) -> Option<Person> {
        self.functions.get(&name).map(|known| known.owner)
    }

    fn move_grants(&mut self, name: usize, from: Option<Person>, to: Person) {
        let moved = self.grants.iter_mut().filter(|((_, on), meant)| *on == name && **meant == from);
        moved.for_each(|(_, meant)| *meant = Some(to));
    }

    /// The person, and their teams in which they have at least this role.
    fn with_teams(&self, person: Person, least: MemberRole) -> Vec<Person> {
        let teams = self.members.iter().filter(|((_, member), role)| *member == person && **role >= least);
        teams.map(|((team, _), _)| *team).chain([person]).collect()
    }

    fn manages_for(&self, person: Person, owner: Person) -> bool {
        person == owner
            || self.vouched.contains(&owner)
                && self.with_teams(person, MemberRole::Developer).contains(&owner)
    }

    fn check_acting(&self, step: Step, person: Person) {
        let (account, least) = match step {
            Step::Deploy { by, .. } | Step::Retarget { by, .. } | Step::Readdress { by, .. } => {
                (by, MemberRole::Developer)
            }
            Step::SetMember { of, .. } | Step::Visit { of } => (of, MemberRole::Manager),
            _ => return,
        };
        assert!(
            self.with_teams(person, least).contains(&self.people[account]),
            "{person} may not take {step:?}"
        );
    }

    /// `token`: of a visit with the key that the step makes, if it makes one.
    fn follow(&mut self, step: Step, acting: Option<usize>, token: String) {
        let people = self.people;
        acting.inspect(|person| self.check_acting(step, people[*person]));
        match step {
            Step::SetMember { of, member, role } => match role {
                Some(role) => drop(self.members.insert((people[of], people[member]), role)),
                None => drop(self.members.remove(&(people[of], people[member]))),
            },
            Step::Vouch { of, member } => {
                self.members.insert((people[of], people[member]), MemberRole::Developer);
                self.vouched.insert(people[of]);
            }
            Step::Visit { of } => self.visits.push((
                token,
                Some(people[of]),
                acting.filter(|by| *by != of).map(|by| people[by]),
            )),
            Step::Move { name, to } => self.move_whole(name, people[to]),
            Step::Deploy { by, name, target, .. } => {
                self.move_grants(name, None, people[by]);
                let present = target.and_then(|target| self.owner(target));
                let sender = self
                    .functions
                    .entry(name)
                    .or_insert(Deployed { owner: people[by], ..Deployed::default() });
                if !sender.versions.contains(&target) {
                    sender.chosen.extend(target.map(|target| (target, present)));
                }
                sender.versions.push(target);
            }
            Step::RollBack { name, to } => {
                let versions = &mut self.functions.get_mut(&name).unwrap().versions;
                versions.push(versions[to]);
            }
            Step::Delete { name } => drop(self.functions.remove(&name)),
            Step::Transfer { name, to } => {
                self.move_grants(name, self.owner(name), people[to]);
                let known = self.functions.get_mut(&name).unwrap();
                if std::mem::replace(&mut known.owner, people[to]) != people[to] {
                    known.versions.fill(None);
                }
            }
            Step::Grant { to, name } => self.grants.extend([((people[to], name), self.owner(name))]),
            Step::ReplaceAccount { of } => self.people[of] = people.iter().max().unwrap() + 1,
            Step::Send { by, name } => self.jobs.push((people[by], name, self.owner(name).unwrap())),
            Step::Retarget { by, name, target, owner } => {
                assert_eq!(self.owner(name), Some(people[by]), "only the sender chooses");
                self.functions.get_mut(&name).unwrap().chosen.insert(target, Some(people[owner]));
            }
            Step::Readdress { by, job, owner } => {
                assert_eq!(self.jobs[job].0, people[by], "only the sender chooses");
                self.jobs[job].2 = people[owner];
            }
        }
        self.members.retain(|(team, member), _| self.people.contains(team) && self.people.contains(member));
        self.vouched.retain(|vouched| self.members.keys().any(|(team, _)| team == vouched));
        for (_, account, maker) in &mut self.visits {
            let is_manager = |team: Person| {
                maker.is_none_or(|maker| self.members.get(&(team, maker)) == Some(&MemberRole::Manager))
            };
            account.take_if(|account| !self.people.contains(account) || !is_manager(*account));
        }
    }

    fn move_whole(&mut self, name: usize, to: Person) {
        let Some(former) = self.owner(name).filter(|former| *former != to) else { return };
        self.move_grants(name, Some(former), to);
        let target = *self.functions[&name].versions.last().unwrap();
        let present = target.filter(|target| *target != name).and_then(|target| self.owner(target));
        let known = self.functions.get_mut(&name).unwrap();
        let earlier = known.versions.len() - 1;
        known.versions[..earlier].fill(None);
        known.owner = to;
        if let Some(chosen) = target.and_then(|target| known.chosen.get_mut(&target)) {
            *chosen = present.map(|present| chosen.filter(|_| present != former).unwrap_or(former));
        }
        self.jobs
            .iter_mut()
            .filter(|job| **job == (former, name, former))
            .for_each(|job| *job = (to, name, to));
    }

    /// Returns the kinds of references that it has compared, each with its verdict.
    fn compare(&self, World { state, .. }: &World) -> BTreeSet<(&'static str, bool)> {
        let mut seen = BTreeSet::new();
        let mut check = |what, found: bool, wanted: bool| {
            assert_eq!(found, wanted, "{what}");
            seen.insert((what, wanted));
        };
        let may_send = |name: usize| {
            let sender = &self.functions[&name];
            let target = (*sender.versions.last()?)?;
            let owner = self.owner(target)?;
            Some((function(target), owner == sender.owner || sender.chosen[&target] == Some(owner)))
        };
        for (&name, known) in &self.functions {
            if let Some((target, wanted)) = may_send(name) {
                check("target", state.target_problem(&function(name), &target).is_none(), wanted);
            }
            for (number, &person) in self.people.iter().enumerate() {
                let is_granted = |holder| {
                    holder == known.owner || self.grants.get(&(holder, name)) == Some(&Some(known.owner))
                };
                let wanted = self.with_teams(person, MemberRole::Viewer).into_iter().any(is_granted);
                let manages = self.manages_for(person, known.owner);
                check("managing", state.allows(&team(number), Action::Manage, &function(name)), manages);
                check("grant", state.allows(&team(number), Action::Invoke, &function(name)), wanted);
            }
        }
        for (token, account, _) in &self.visits {
            let visitor = |host| {
                state
                    .visitor(state.verify_visit(token, Scope::Cookie { host }, state.clock)?, state.clock)
                    .cloned()
            };
            let wanted = self.people.iter().position(|person| Some(*person) == *account).map(team);
            assert_eq!([visitor("app.test"), visitor("other.test")], [wanted.clone(), None]);
            check("visit", visitor("app.test").is_some(), wanted.is_some());
        }
        for (id, &(sender, name, recipient)) in (0..).zip(&self.jobs) {
            let call = state.calls.get(CallId(id)).unwrap();
            let reached = self.owner(name).filter(|owner| [sender, recipient].contains(owner));
            let has_sender = self.people.contains(&sender);
            check("job", state.never_runs(&call).is_none(), has_sender && reached.is_some());
            check("callback", state.callback_of(&call, String::new()).is_some(), has_sender);
            for (number, &person) in self.people.iter().enumerate() {
                let wanted = person == sender
                    || has_sender && reached.is_some_and(|owner| self.manages_for(person, owner));
                check("reading", state.may_see_call(&team(number), &call), wanted);
            }
            for delivery in [NextStep::Succeeded, NextStep::Dead]
                .iter()
                .filter_map(|end| state.destination_of(&call, *end))
            {
                assert!(reached.is_some(), "the destination of another owner gets job {id}");
                if let Some((target, wanted)) = may_send(name) {
                    check("destination", delivery.recipient == state.owner_of(&target), wanted);
                }
            }
        }
        seen
    }
}

#[test]
fn a_body_reaches_exactly_the_owners_that_its_sender_chose() {
    let seen = std::cell::RefCell::new(BTreeSet::new());
    let result = TestRunner::deterministic().run(&steps(), |steps| {
        let mut world = teams().upgraded();
        let mut model = Model { people: [0, 1, 2], ..Model::default() };
        assert!(accepts(&mut world, Command::SetAuthority { seed: AuthoritySeed([7; 32]) }));
        for (step, acting) in steps {
            let visit = Visit { key: KeyId(world.state.clock.0), until: Timestamp(u64::MAX) };
            let token = world.state.sign_visit(visit, Scope::Cookie { host: "app.test" }).unwrap();
            // The model keeps all versions.
            let drops_version = matches!(step, Step::Deploy { name, .. } | Step::RollBack { name, .. }
                if model.functions.get(&name).is_some_and(|f| f.versions.len() == functions::VERSIONS_MAX));
            if !drops_version && take_with_key_of(&mut world, step, acting) {
                model.follow(step, acting, token);
            }
            seen.borrow_mut().extend(model.compare(&world));
        }
        prop_assert_eq!(crate::decoded(&crate::bytes(&world.state)), world.state);
        Ok(())
    });
    result.unwrap();
    assert_eq!(seen.borrow().len(), 16, "each kind is both allowed and refused: {seen:?}");
}

fn plain(by: usize, name: usize) -> Step {
    Step::Deploy { by, name, target: None, field: 0 }
}

fn take_all(world: &mut World, steps: &[Step]) {
    for step in steps {
        assert!(take(world, *step), "{step:?}");
    }
}

#[test]
fn an_upgrade_chooses_the_owners_of_that_moment() {
    let mut world = teams();
    let sender = Step::Deploy { by: 0, name: 0, target: Some(1), field: 0 };
    take_all(&mut world, &[plain(2, 1), sender, Step::Grant { to: 0, name: 1 }, Step::Delete { name: 1 }]);
    take_all(&mut world, &[plain(1, 1), Step::Send { by: 0, name: 1 }]);
    assert!(muster_core::layout::needed_for(&world.state) < references::REFERENCES_SINCE);
    let arrives = |World { state, .. }: &World| {
        let job = state.never_runs(&state.calls.get(CallId(0)).unwrap());
        [state.first_target_problem(&function(0)).is_none(), job.is_none()]
    };
    assert_eq!(arrives(&world), [true; 2]);
    let mut world = world.upgraded();
    assert_eq!(arrives(&world), [true; 2]);
    take_all(&mut world, &[Step::Transfer { name: 1, to: 2 }]);
    assert_eq!(arrives(&world), [false; 2]);
    let retarget = Step::Retarget { by: 0, name: 0, target: 1, owner: 2 };
    take_all(&mut world, &[retarget, Step::Readdress { by: 0, job: 0, owner: 2 }]);
    assert_eq!(arrives(&world), [true; 2]);
}

#[test]
fn the_next_owner_of_a_name_inherits_no_upload_and_no_schedule() {
    let mut world = teams().upgraded();
    let mut scheduled = spec(None, 0);
    let key = ScheduleKey { function: function(0), name: "daily".into() };
    let rule = calls::Rule { cron: "@daily".into(), time_zone: "UTC".into() };
    scheduled.background.schedules.push(calls::Schedule {
        name: key.name.clone(),
        rule: rule.clone(),
        body: String::new(),
        is_json: false,
        overlap: calls::Overlap::Skip,
        catch_up: calls::CatchUp::None,
        command: None,
    });
    let plan = calls::ScheduleCommand::Plan { key: key.clone(), rule, due: Some(Timestamp(1)) };
    for command in [put(&world, 0, 0, scheduled), Command::Calls(calls::Command::Schedule(plan))] {
        assert!(accepts(&mut world, command));
    }
    let admitted = job(&world, 2, 0);
    take_all(&mut world, &[Step::Delete { name: 0 }, plain(1, 0)]);
    assert!(!accepts(&mut world, Command::Calls(calls::Command::Accept(admitted))));
    assert_eq!(world.state.calls.schedules.get(&key), None);
}

#[test]
fn the_usage_webhook_takes_no_secret_of_a_later_account() {
    let mut world = teams().upgraded();
    let secret = "token".parse().unwrap();
    let secrets = [("authorization".to_owned(), Clone::clone(&secret))].into();
    let receiver = Some(export::Receiver {
        url: "https://billing.example".into(),
        interval: Millis::from_secs(60),
        secret: WebhookSecret(Default::default()),
        headers: Some(export::SecretHeaders { owner: team(0), secrets }),
    });
    let set = Command::Ledger(ledger::Command::Export(export::Command::SetReceiver { receiver }));
    for (of, is_used) in [(0, false), (1, true)] {
        assert!(accepts(&mut world, set.clone()));
        take_all(&mut world, &[Step::ReplaceAccount { of }]);
        assert_eq!(world.state.ledger.export().uses_secret(&team(0), &secret), is_used);
    }
}

#[test]
fn a_deployment_after_a_rollback_chooses_no_other_owner() {
    let mut world = teams().upgraded();
    let add = Step::Deploy { by: 0, name: 0, target: Some(1), field: 3 };
    take_all(&mut world, &[plain(1, 1), plain(0, 0), add, Step::RollBack { name: 0, to: 0 }]);
    take_all(&mut world, &[Step::Delete { name: 1 }, plain(2, 1), add]);
    assert!(world.state.first_target_problem(&function(0)).is_some());
}

#[test]
fn a_new_account_is_not_the_author_of_earlier_versions() {
    let authors = |world: &World| {
        let current = world.state.functions.get("f0").unwrap().current();
        [current.by.to_string(), current.source_by.to_string()]
    };
    let reuse = [plain(1, 0), Step::Transfer { name: 0, to: 0 }, Step::ReplaceAccount { of: 1 }];
    let mut old = teams();
    let mut new = teams().upgraded();
    take_all(&mut old, &reuse);
    take_all(&mut new, &reuse);
    assert_eq!(authors(&old), ["team1"; 2]);
    for mut world in [old.upgraded(), new] {
        assert_eq!(authors(&world), ["team1-deleted"; 2]);
        take_all(&mut world, &[plain(0, 0)]);
        for name in ["team1-deleted-deleted", "team1-deleted"].map(account) {
            assert!(accepts(
                &mut world,
                Command::Accounts(accounts::Command::Create { name, role: Role::Admin })
            ));
        }
        assert_eq!(authors(&world), ["team0", "team1-deleted-deleted-2"]);
    }
}

#[test]
fn narrowing_a_suspended_grant_does_not_revive_it() {
    let mut world = teams().upgraded();
    let narrow = Step::Grant { to: 0, name: 1 };
    let pattern = Pattern::new("f1").unwrap();
    let actions = [Action::Invoke, Action::Manage].into();
    assert!(accepts(
        &mut world,
        Command::Accounts(accounts::Command::Grant { account: team(0), pattern, actions })
    ));
    take_all(&mut world, &[plain(1, 1), Step::Delete { name: 1 }, plain(2, 1)]);
    for _retry in 0..2 {
        take_all(&mut world, &[narrow]);
        assert!(!world.state.allows(&team(0), Action::Invoke, &function(1)));
    }
    let revoke = accounts::Command::Revoke { account: team(0), pattern: Pattern::new("f1").unwrap() };
    assert!(accepts(&mut world, Command::Accounts(revoke)) && take(&mut world, narrow));
    assert!(world.state.allows(&team(0), Action::Invoke, &function(1)));
}

#[test]
fn events_reach_only_the_owner_that_a_grant_was_for() {
    let mut world = teams().upgraded();
    let grant = Step::Grant { to: 0, name: 1 };
    let transfer = |to| Step::Transfer { name: 1, to };
    for (steps, arrives) in [
        // It is public.
        (&[plain(1, 1)][..], false),
        (&[grant], true),
        (&[transfer(2)], false),
        (&[transfer(0)], true),
        (&[transfer(1)], true),
        (&[transfer(2), grant], true),
        (&[Step::Delete { name: 1 }, plain(1, 1)], false),
    ] {
        take_all(&mut world, steps);
        assert_eq!(world.state.may_get_events(&function(1), &team(0)), arrives, "{steps:?}");
    }
}

#[test]
fn roles_and_patterns_send_events_only_to_admins_and_to_earlier_subscribers() {
    let subscribe = |world: &mut World, by, name, kind: &str| {
        let mut spec = spec(None, 0);
        spec.background.events =
            vec![functions::EventFilter { kind: Some(kind.into()), ..Default::default() }];
        assert!(accepts(world, put(world, by, name, spec)));
    };
    let mut world = teams();
    let everything = accounts::Command::Grant {
        account: team(0),
        pattern: Pattern::new("*").unwrap(),
        actions: [Action::Invoke].into(),
    };
    for command in [everything, accounts::Command::SetRole { name: team(2), role: Role::Admin }] {
        assert!(accepts(&mut world, Command::Accounts(command)));
    }
    subscribe(&mut world, 1, 0, "old");
    let mut world = world.upgraded();
    subscribe(&mut world, 1, 1, "new");
    subscribe(&mut world, 2, 2, "new");
    let reached = |world: &World, sender| {
        [0, 1, 2].map(|name| world.state.may_get_events(&function(name), &team(sender)))
    };
    assert_eq!([reached(&world, 0), reached(&world, 2)], [[true, false, true]; 2]);
    subscribe(&mut world, 1, 0, "wider");
    take_all(&mut world, &[Step::Grant { to: 2, name: 1 }]);
    assert_eq!([reached(&world, 0), reached(&world, 2)], [[false, false, true], [false, true, true]]);
}
