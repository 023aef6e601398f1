//! One volume under random restores, failures and moves.

use muster_core::Command;
use muster_core::functions::{self, Hosting, Program, Spec};
use muster_core::ids::{
    ChangeId, CopyId, FunctionName, Incarnation, InstanceId, NodeId, PackageDigest, VolumeId,
};
use muster_core::instances::{self, DrainReason, LaunchCause, Trigger};
use muster_core::nodes;
use muster_core::volumes::{
    Command as V, Content, Epoch, FENCE, Failover, LogStep, Origin, RestoreStep, Trouble, Volume, VolumeSpec,
};
use proptest::prelude::*;

use crate::world::{World, account, example};
use crate::{bytes, decoded};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Launch(u64),
    EndInstances,
    Close,
    FailToSave,
    Restore { accepts_loss: bool },
    Stop,
    Finish { has_copy: bool },
    FailRestore,
    NoCopy(u64),
    Return,
}

const STEPS: [Step; 15] = [
    Step::Launch(1),
    Step::Launch(2),
    Step::EndInstances,
    Step::EndInstances,
    Step::Close,
    Step::Close,
    Step::FailToSave,
    Step::Restore { accepts_loss: false },
    Step::Restore { accepts_loss: true },
    Step::Stop,
    Step::Finish { has_copy: false },
    Step::Finish { has_copy: true },
    Step::FailRestore,
    Step::NoCopy(2),
    Step::Return,
];

/// Plays the hosts and the user. The number of a step is also that of the instance, copy or content that it makes.
struct Run {
    world: World,
    id: VolumeId,
    number: u8,
}

impl Run {
    /// The volume is open on node 1.
    fn new() -> Run {
        let mut world = example().upgraded();
        let at = world.state.clock.0;
        let profile = world.state.nodes.get(NodeId(1)).unwrap().profile.clone();
        let register = nodes::Command::Register { node: NodeId(2), incarnation: Incarnation(1), profile };
        world.apply(at, Command::Nodes(register));
        let data = VolumeSpec {
            name: "data".parse().unwrap(),
            path: "data".into(),
            size_mb: None,
            failover: Failover::Wait,
            shared: false,
            durability: Default::default(),
        };
        let hosting = Box::new(Hosting { volumes: vec![data], ..Hosting::default() });
        let put = functions::Command::Put {
            name: FunctionName::new("app").unwrap(),
            spec: Spec { hosting, ..Spec::new(Program::Command(vec!["a".into()]).into()) },
            owner: account("alice"),
            change: ChangeId(2),
            image: None,
            restart: false,
            if_version: None,
        };
        world.apply(at, Command::Functions(put));
        let id = world.state.volumes.iter().next().unwrap().0;
        world.apply(at, Command::Volumes(V::Seed { volume: id, content: content(1) }));
        let mut run = Run { world, id, number: 1 };
        run.take(Step::Launch(1));
        assert!(run.volume().is_open);
        let instance = InstanceId(run.number.into());
        let generation = run.world.state.instances.get(instance).unwrap().generation;
        let now = run.world.state.clock.0;
        run.world.apply(now, Command::Instances(instances::Command::MarkStarting { instance, generation }));
        run.world.apply(now, Command::Instances(instances::Command::MarkReady { instance, generation }));
        run
    }

    fn volume(&self) -> Volume {
        Volume::clone(self.world.state.volumes.get(self.id).unwrap())
    }

    /// The copy that its host must keep.
    fn kept_copy(&self) -> Option<CopyId> {
        let volume = self.volume();
        volume.home.or(volume.previous.map(|previous| previous.home)).map(|home| home.copy)
    }

    fn running(&self) -> usize {
        self.world.state.instances.live().filter(|(_, instance)| instance.phase.is_wanted()).count()
    }

    fn take(&mut self, step: Step) {
        self.number += 1;
        let now = self.world.state.clock + FENCE;
        for command in self.commands(step) {
            let _may_be_refused = self.world.try_apply(now.0, command.clone());
            let once = self.volume();
            let _may_be_refused = self.world.try_apply(now.0, command);
            assert_eq!(self.volume(), once, "a repetition has changed the volume");
        }
    }

    fn commands(&self, step: Step) -> Vec<Command> {
        let volume = self.id;
        let Volume { revision, requests, home, users, last_restore, .. } = self.volume();
        let number = u64::from(self.number);
        let advance = |step| V::Advance { volume, change: last_restore.unwrap_or(ChangeId(0)), step };
        let command = match step {
            Step::Launch(node) => {
                let instance = InstanceId(number);
                let place = instances::Command::Place {
                    instance,
                    function: FunctionName::new("app").unwrap(),
                    version: 1,
                    by_version: false,
                    node: NodeId(node),
                    cause: LaunchCause { trigger: Trigger::Minimum, accounts: Vec::new() },
                    tenant: None,
                };
                let own = home.filter(|home| home.node == NodeId(node));
                let copy = own.map_or(CopyId(number), |home| home.copy);
                let open = V::Open { volume, revision, instance, copy, is_new: own.is_none() };
                return vec![Command::Instances(place), Command::Volumes(open)];
            }
            Step::EndInstances => {
                let end = |instance: InstanceId| {
                    let generation = self.world.state.instances.get(instance).unwrap().generation;
                    let drain = instances::Command::Drain { instance, reason: DrainReason::Idle };
                    [drain, instances::Command::MarkStopped { instance, generation }]
                };
                return users.into_iter().flat_map(end).map(Command::Instances).collect();
            }
            Step::Close => {
                let at = self.world.state.clock;
                V::Save { volume, revision, content: content(self.number), at, requests, closes: true }
            }
            Step::FailToSave => {
                V::Report { volume, revision, trouble: Some(Trouble::Unsaved("full".into())) }
            }
            Step::Restore { accepts_loss } => {
                let from = Origin::Import(content(self.number));
                V::Restore { volume, from, accepts_loss, change: ChangeId(number) }
            }
            Step::Stop => advance(RestoreStep::Stop),
            Step::Finish { has_copy } => {
                advance(RestoreStep::Finish { revision, copy: has_copy.then_some(CopyId(number)) })
            }
            Step::FailRestore => advance(RestoreStep::Fail("lost".into())),
            Step::NoCopy(node) => V::NoCopy { volume, revision, node: NodeId(node), why: "lost".into() },
            Step::Return => V::Return { volume, revision },
        };
        vec![Command::Volumes(command)]
    }
}

fn content(byte: u8) -> Content {
    Content { manifest: PackageDigest([byte; 32]), ..Content::default() }
}

#[test]
fn after_an_accepted_loss_a_volume_returns_to_its_copy_only_if_no_other_can_be_made() {
    let accept = [Step::FailToSave, Step::Restore { accepts_loss: true }, Step::EndInstances];
    let finish = Step::Finish { has_copy: false };
    for (steps, host) in [
        (&[Step::FailRestore][..], Some(1)),
        (&[finish, Step::NoCopy(2)], Some(1)),
        (&[finish], None),
        (&[finish, Step::NoCopy(2), Step::Launch(2)], Some(2)),
    ] {
        let mut run = Run::new();
        let first = run.kept_copy();
        accept.iter().chain(steps).for_each(|step| run.take(*step));
        run.take(Step::Return);
        assert_eq!(run.volume().open_on(), host.map(NodeId), "{steps:?}");
        assert_eq!(run.kept_copy() == first, host != Some(2), "{steps:?}");
    }
}

#[test]
fn accepting_a_loss_cancels_a_restore_that_has_not_finished() {
    let mut run = Run::new();
    run.take(Step::Restore { accepts_loss: false });
    assert!(run.volume().restoring.is_some());
    // Long enough for its snapshot to be overdue.
    let pace = V::Pace { volume: run.id, every: FENCE };
    run.world.try_apply(run.world.state.clock.0, Command::Volumes(pace)).unwrap();
    let later = run.world.state.clock.0 + 600_000;
    let accept =
        V::Restore { volume: run.id, from: Origin::Latest, accepts_loss: true, change: ChangeId(99) };
    run.world.try_apply(later, Command::Volumes(accept)).unwrap();
    assert_eq!(run.volume().restoring, None);
}

const EPOCH: CopyId = CopyId(77);

impl Run {
    /// The volume is open on node 1, whose log goes to the nodes 2 and 3.
    fn with_log() -> Run {
        let mut run = Run::new();
        [Step::EndInstances, Step::Close].into_iter().for_each(|step| run.take(step));
        let at = run.world.state.clock.0;
        let profile = run.world.state.nodes.get(NodeId(1)).unwrap().profile.clone();
        let register = nodes::Command::Register { node: NodeId(3), incarnation: Incarnation(1), profile };
        run.world.apply(at, Command::Nodes(register));
        run.world.apply(at, run.commands(Step::Launch(1)).remove(0));
        let followers = [2, 3].map(NodeId).into();
        let epoch = Epoch { id: EPOCH, host: NodeId(1), followers, checkpoint: 0, is_sealed: false };
        let revision = run.volume().revision;
        let instance = InstanceId(run.number.into());
        let open = V::OpenLog { volume: run.id, revision, instance, epoch, base: content(50) };
        run.world.apply(at, Command::Volumes(open));
        run
    }

    fn accepts(&mut self, command: V) -> bool {
        self.world.try_apply(self.world.state.clock.0, Command::Volumes(command)).is_ok()
    }

    fn advances(&mut self, step: LogStep) -> bool {
        self.accepts(V::Log { volume: self.id, epoch: EPOCH, step })
    }
}

#[test]
fn a_sealed_log_takes_no_checkpoint_and_keeps_its_volume_until_it_is_recovered() {
    let mut run = Run::with_log();
    let checkpoint =
        |position: u8| LogStep::Checkpoint { position: position.into(), content: content(position) };
    let is_kept = |run: &Run, byte| run.world.state.packages.get(content(byte).manifest).is_some();
    assert!(!run.advances(LogStep::Recover(content(90))));
    assert!(run.advances(checkpoint(70)) && run.advances(checkpoint(60)));
    assert_eq!([50, 60, 70].map(|byte| is_kept(&run, byte)), [false, false, true]);

    assert!(run.advances(LogStep::Seal));
    assert!(!run.advances(checkpoint(80)) && !run.advances(LogStep::Follow([].into())));
    [Step::Close, Step::EndInstances, Step::Launch(2)].into_iter().for_each(|step| run.take(step));
    assert!(run.volume().is_sealed() && run.running() == 0);

    assert!(run.advances(LogStep::Recover(content(90))) && !run.advances(LogStep::Recover(content(91))));
    assert_eq!(run.volume().history.latest().unwrap().content, content(90));
    run.take(Step::Launch(2));
    assert_eq!(run.volume().open_on(), Some(NodeId(2)));
}

#[test]
fn a_log_waits_for_a_majority_until_the_loss_is_accepted_and_is_given_up_only_at_the_second_time() {
    let mut run = Run::with_log();
    assert!(run.advances(LogStep::Seal));
    let awaited = |run: &Run, responded: &[u64]| {
        let ends = responded.iter().map(|node| (NodeId(*node), 0)).collect();
        run.world.state.awaited_members(run.volume().log.as_ref().unwrap(), &ends).len()
    };
    assert_eq!([&[1][..], &[2], &[1, 2], &[2, 3]].map(|responded| awaited(&run, responded)), [2, 2, 0, 0]);
    let volume = run.id;
    let accept =
        |change| V::Restore { volume, from: Origin::Latest, accepts_loss: true, change: ChangeId(change) };
    assert!(run.accepts(accept(98)) && run.accepts(accept(98)));
    assert_eq!(awaited(&run, &[2]), 2, "those that are up must still respond");
    assert!(run.accepts(accept(99)));
    assert!(run.volume().log.is_none() && !run.volume().is_open);
}

#[test]
fn a_log_has_as_many_members_as_there_are_voters() {
    let state = Run::with_log().world.state;
    let set = |nodes: &[u64]| nodes.iter().copied().map(NodeId).collect();
    for (host, voters, present, wanted) in [
        (1, &[1][..], &[][..], Some(&[][..])),
        (1, &[1, 2, 3], &[], Some(&[2, 3][..])),
        (4, &[1, 2, 3], &[3], Some(&[1, 3][..])),
        (2, &[1], &[], Some(&[1][..])),
        (1, &[1, 8, 9], &[], None),
    ] {
        assert_eq!(state.followers_for(NodeId(host), &set(voters), &set(present)), wanted.map(set));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn no_copy_is_given_up_before_its_successor_has_opened(
        steps in prop::collection::vec(prop::sample::select(STEPS.to_vec()), 1..80),
    ) {
        let mut run = Run::new();
        for step in steps {
            let kept = run.kept_copy();
            let latest = run.volume().history.latest().unwrap().content.manifest;
            let running = run.running();
            run.take(step);
            let volume = run.volume();
            if run.kept_copy() != kept {
                let makes_copy = matches!(step, Step::Launch(_) | Step::Finish { has_copy: true });
                prop_assert!(makes_copy, "{:?}", step);
                prop_assert_eq!(volume.home.map(|home| home.copy), Some(CopyId(run.number.into())));
            }
            if volume.history.latest().unwrap().content.manifest != latest {
                let adds_snapshot = matches!(step, Step::Close | Step::Finish { .. });
                prop_assert!(adds_snapshot, "{:?}", step);
            }
            if step == (Step::Restore { accepts_loss: false }) {
                prop_assert_eq!(run.running(), running);
            }
        }
        prop_assert_eq!(&decoded(&bytes(&run.world.state)), &run.world.state);
    }
}
