//! Tests of all engines. Each test of [`suite`] runs with each of them, since the
//! agent relies on the same behaviour of all. The other modules test what only one engine does.
//!
//! Each test uses a cluster of its own, and removes everything that it has created, even if it fails.

#![expect(
    clippy::unwrap_used,
    reason = "all of this is test code, which clippy recognizes only in test functions"
)]

#[macro_use]
extern crate muster_testing;

mod bench;
mod directory;
mod docker;
mod firewall;
mod hostile;
mod hosts;
mod huge_pages;
mod image;
mod image_servers;
mod images;
mod leases;
mod needs;
mod oom_score;
mod own_host;
mod process;
mod program;
mod reach;
mod registry;
mod sandbox;
mod stand_in;
mod suite;
mod volumes;
mod written;

fn main() -> std::process::ExitCode {
    muster_testing::run("tests")
}

/// Defines each test of the suite for all engines. On Docker, only the first one is part of the gate.
macro_rules! on_every_engine {
    ($first:ident, $($test:ident),* $(,)?) => {
        mod on_docker {
            #[test(needs(muster_testing::DOCKER))]
            async fn $first() {
                crate::suite::$first(&crate::bench::Bench::docker().await).await;
            }
            $(
                #[test(needs(muster_testing::DOCKER))]
                #[ignore = "left to .ci/full: starts Docker containers"]
                async fn $test() {
                    crate::suite::$test(&crate::bench::Bench::docker().await).await;
                }
            )*
        }
        on_every_engine!(@without_docker $first, $($test),*);
    };
    (@without_docker $($test:ident),*) => {
        mod on_sandboxes {
            $(
                #[test(needs(crate::needs::SANDBOX))]
                async fn $test() {
                    crate::suite::$test(&crate::bench::Bench::sandbox().await).await;
                }
            )*
        }

        mod on_processes {
            $(
                #[test]
                async fn $test() {
                    crate::suite::$test(&crate::bench::Bench::process()).await;
                }
            )*
        }
    };
}

on_every_engine!(
    serves_from_launch_to_stop,
    gets_its_environment,
    gets_its_secrets_as_files,
    a_repeated_launch_finds_the_same_instance,
    an_exit_is_reported,
    a_crash_is_noticed,
    a_program_that_ignores_sigterm_is_killed_after_the_grace,
    a_program_that_handles_sigterm_ends_within_the_grace,
    a_paused_instance_answers_after_it_is_resumed,
    an_instance_is_frozen_once_its_lease_has_expired,
    a_paused_instance_that_gets_no_grace_never_runs_again,
    memory_and_cpu_time_are_measured,
    stopping_an_unknown_instance_succeeds,
    a_program_that_does_not_listen_is_not_ready,
    the_ports_of_an_instance_are_found,
    readiness_waits_for_its_path,
    a_health_command_runs_with_the_variables_of_its_instance,
    instances_of_other_nodes_and_clusters_are_not_listed,
    output_is_limited,
    lines_are_kept_after_the_instance_is_stopped,
    a_reader_that_follows_gets_new_lines_and_the_end,
    output_of_deleted_functions_is_removed,
);
