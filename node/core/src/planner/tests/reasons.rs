//! Each reader gets the same reasons, whether the cluster stores them as strings or in parts.

use super::world::World;
use crate::layout;
use crate::units::Millis;
use crate::version::{SUPPORTED, Version, raises};

/// The owner reads each of the `private` texts, and an outsider reads none.
fn check(private: &[&str], scenario: fn(&mut World)) {
    let [old, new] = [(10, 1), (11, 11)].map(|(version, needed)| {
        let mut world = World::of_version(Version(version), 0);
        world.register(1, 200, 1);
        world.images.insert(1, "image");
        world.ticks(Millis::from_secs(3));
        scenario(&mut world);
        let read = |world: &World, needed| {
            ["owner", "outsider"].map(|reader| {
                let reasons = world.state.instances.decisions().iter().map(|(at, decision)| {
                    assert_eq!(layout::needed_for(decision), Version(needed));
                    world.state.reason_for(Some(&reader.parse().unwrap()), at, decision) + "\n"
                });
                reasons.collect::<String>()
            })
        };
        let before = read(&world, needed);
        world.apply(raises(Version(version), SUPPORTED.newest).collect());
        assert_eq!(read(&world, 11), before, "after the raise");
        before
    });
    assert_eq!(old, new);
    let [whole, public] = new;
    for text in private {
        assert!(whole.contains(text) && !public.contains(text), "{text}:\n{whole}\n{public}");
    }
}

#[test]
fn a_failure_is_quoted_only_to_managers() {
    check(&["is delayed: exited", "failed to start: exited"], |world| {
        world.broken_versions.insert(2);
        for port in [1, 2] {
            world.put("f", |spec| (spec.scaling.min, spec.memory_mb, spec.port) = (1, 200, port));
            world.ticks(Millis::from_secs(30));
        }
        world.broken.insert("g");
        world.register(2, 100, 1);
        world.put("g", |spec| spec.scaling.min = 1);
        world.ticks(Millis::from_secs(5));
    });
}

#[test]
fn the_other_side_of_an_exchange_is_named_only_to_those_who_know_it() {
    check(&["`f` gave the room", "room for `g`"], |world| {
        for name in ["f", "g"] {
            world.put(name, |_| {});
            world.load(name, 20_000);
            world.waiting(name, &[(1, 100, 2_000)]);
            world.ticks(Millis::from_secs(4));
        }
    });
}
