//! Selects, orders and runs the registered tests.

use std::io::{Read, Seek};
use std::process::{self, Command, ExitCode, Stdio};
use std::sync::LazyLock;
use std::time::SystemTime;
use std::{env, thread};

use clap::{ArgAction, CommandFactory, FromArgMatches};
use libtest_mimic::{Arguments, Completion, Failed, Trial};

use crate::needs::{REQUIRE, check_required};
use crate::{Test, sources};

/// Followed by the name of a test, this makes a process run that test and nothing else.
const CHILD: &str = "--child";
/// The tests mostly wait, so a small machine runs more of them at a time than it has CPUs.
const THREADS_MIN: usize = 4;

/// The value of `MUSTER_TEST_RUN_ID`, by which the processes of a run share what they build.
static RUN_ID: LazyLock<String> = LazyLock::new(|| {
    format!("{}-{}", process::id(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros())
});

/// The `main` of a test target. `source_dir` holds its sources, and is relative to the package.
pub fn run(source_dir: &'static str) -> ExitCode {
    let mut tests: Vec<&Test> = inventory::iter::<Test>().collect();
    if let [_, flag, name] = &env::args().collect::<Vec<_>>()[..]
        && flag == CHILD
    {
        (tests.iter().find(|test| test.name() == name).expect("the parent has the same tests").function)();
        return ExitCode::SUCCESS;
    }
    let (mut arguments, filters) = parse_arguments();
    arguments.test_threads.get_or_insert_with(threads);
    tests.sort_by_key(|test| (!test.slow, test.name()));
    let is_selected = |name: &str| {
        let matches = |filter: &String| if arguments.exact { name == filter } else { name.contains(filter) };
        filters.is_empty() || filters.iter().any(matches)
    };
    // Before the trials are made, which may probe the machine.
    tests.retain(|test| is_selected(test.name()));
    let captured = !(arguments.nocapture || arguments.exact && tests.len() == 1);
    let mut trials: Vec<Trial> = tests.into_iter().map(|test| test.trial(&arguments, captured)).collect();
    trials.push(Trial::test("all_tests_are_registered", move || sources::check(source_dir.as_ref())));
    trials.push(Trial::test("all_required_needs_exist", check_required));
    trials.retain(|trial| is_selected(trial.name()));
    libtest_mimic::run(&arguments, trials).exit_code()
}

/// The options and the name filters. libtest-mimic takes one filter, where the standard harness takes several.
fn parse_arguments() -> (Arguments, Vec<String>) {
    let command = Arguments::command().mut_arg("filter", |filter| filter.action(ArgAction::Append));
    let mut matches = command.get_matches();
    let filters = matches.remove_many("filter").into_iter().flatten().collect();
    (Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()), filters)
}

fn threads() -> usize {
    let wanted = env::var("RUST_TEST_THREADS").ok().and_then(|threads| threads.parse().ok());
    wanted.unwrap_or_else(|| thread::available_parallelism().map_or(1, usize::from).max(THREADS_MIN))
}

impl Test {
    fn name(&self) -> &'static str {
        self.path.split_once("::").map_or(self.path, |(_crate, name)| name)
    }

    fn trial(&'static self, arguments: &Arguments, captured: bool) -> Trial {
        let forced = arguments.ignored || arguments.include_ignored;
        let trial = Trial::ignorable_test(self.name(), move || {
            match (self.unmet()?, self.ignore) {
                (Some(reason), _) if forced => return Err(reason.into()),
                // With both reasons, a script can tell whether the test would have been due.
                (Some(unmet), Some(reason)) => {
                    return Ok(Completion::ignored_with(format!("{unmet}; {reason}")));
                }
                (Some(reason), None) => return Ok(Completion::ignored_with(reason)),
                (None, Some(reason)) if !forced => return Ok(Completion::ignored_with(reason)),
                _ if captured => self.run_as_child()?,
                _ => (self.function)(),
            }
            Ok(Completion::Completed)
        });
        // `--ignored` selects by this flag, which is how nextest learns what to skip. A flagged test prints no reason, so
        // other runs decide when the test is due.
        let is_ignored = || self.ignore.is_some() || matches!(self.unmet(), Ok(Some(_)));
        trial.with_ignored_flag(arguments.ignored && is_ignored())
    }

    /// Why the test cannot run on this machine. An error if it lacks something that is required.
    fn unmet(&self) -> Result<Option<String>, String> {
        let mut first = None;
        for need in self.needs {
            let Some(reason) = need.missing() else { continue };
            let reason = format!("needs {}: {reason}", need.name);
            if need.is_required() {
                return Err(format!("{reason}, and {REQUIRE} lists it"));
            }
            first.get_or_insert(reason);
        }
        Ok(first)
    }

    fn run_as_child(&self) -> Result<(), Failed> {
        // A file, because a process that outlives the test would keep a pipe open.
        let mut file = tempfile::tempfile()?;
        let mut child = Command::new(env::current_exe()?);
        child.args([CHILD, self.name()]).env("MUSTER_TEST_RUN_ID", &*RUN_ID).stdin(Stdio::null());
        let status = child.stdout(file.try_clone()?).stderr(file.try_clone()?).status()?;
        if status.success() {
            return Ok(());
        }
        let mut output = Vec::new();
        file.rewind()?;
        file.read_to_end(&mut output)?;
        Err(format!("{}{status}", String::from_utf8_lossy(&output)).into())
    }
}
