//! Sets a node's clocks wrong.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use nix::time::{ClockId, clock_gettime};
use parking_lot::Mutex;

/// The file's layout: see the package `muster-clock`.
const SHIFTED_AT: u64 = 8;
const DRIFTED_AT: u64 = 16;
const BEGUN_AT: u64 = 24;
const PERIODS_AT: u64 = 32;
const PERIOD_BYTES: u64 = 32;
const DRIFT_PERIODS: u64 = 64;
const FILE_BYTES: usize = 32 + 64 * 32;

/// How long before its start a period is written. If it were written late, on a busy machine, a clock that was read
/// meanwhile would be set back.
const LEAD: Duration = Duration::from_millis(250);
const MILLION: i64 = 1_000_000;

/// The clocks of the programs that are started with its [`env`](Self::env).
#[derive(Debug)]
pub struct Clock {
    library: PathBuf,
    path: PathBuf,
    file: File,
    drift: Mutex<Drift>,
}

/// The rate and offset of the clocks from one time of the real monotonic clock on.
#[derive(Clone, Copy, Debug, Default)]
struct DriftPeriod {
    since_ns: i64,
    ahead_ns: i64,
    rate_ppm: i64,
    until_ns: i64,
}

#[derive(Debug, Default)]
struct Drift {
    begun: u64,
    last: DriftPeriod,
}

impl DriftPeriod {
    fn ahead_ns(&self, now_ns: i64) -> i64 {
        let gaining_ns = now_ns.min(self.until_ns).saturating_sub(self.since_ns).max(0);
        self.ahead_ns + gaining_ns / MILLION * self.rate_ppm + gaining_ns % MILLION * self.rate_ppm / MILLION
    }
}

impl Clock {
    /// Clocks that are right. `library` is [`programs::clock`](super::programs::clock).
    ///
    /// # Errors
    /// If its file cannot be made.
    pub fn new(path: PathBuf, library: PathBuf) -> Result<Self> {
        fs::write(&path, [0; FILE_BYTES]).with_context(|| format!("cannot write {}", path.display()))?;
        let file =
            File::options().read(true).write(true).open(&path).context("cannot open a clock's file")?;
        Ok(Clock { library, path, file, drift: Mutex::default() })
    }

    /// The environment variables that give a program these clocks.
    pub fn env(&self) -> [(String, String); 2] {
        let text = |path: &PathBuf| path.to_string_lossy().into_owned();
        [("LD_PRELOAD".into(), text(&self.library)), ("MUSTER_CLOCK_FILE".into(), text(&self.path))]
    }

    /// Shifts the wall clock by this much from now on; 0 makes it right.
    ///
    /// # Errors
    /// If its file cannot be written.
    pub fn shift_ms(&self, ms: i64) -> Result<()> {
        let shift_ns = ms.saturating_mul(1_000_000);
        self.file.write_all_at(&shift_ns.to_ne_bytes(), 0).context("cannot set a clock")
    }

    /// Makes all clocks run faster by this many millionths, or slower, from the next moment on.
    ///
    /// # Errors
    /// If its file cannot be written.
    pub fn drift_ppm(&self, rate_ppm: i64) -> Result<()> {
        self.begin(|_| (rate_ppm, i64::MAX))
    }

    /// Returns the clocks to the right time, at a rate of at most this much. No clock is ever set back.
    ///
    /// # Errors
    /// If its file cannot be written.
    pub fn correct_drift_ppm(&self, most_ppm: i64) -> Result<()> {
        self.begin(|now| match now.ahead_ns {
            0 => (0, now.since_ns),
            ahead_ns => {
                let takes_ns = ahead_ns.abs().saturating_mul(MILLION) / most_ppm;
                (-ahead_ns.signum() * most_ppm, now.since_ns.saturating_add(takes_ns))
            }
        })
    }

    /// How often a program has read a shifted wall clock.
    ///
    /// # Errors
    /// If its file cannot be read.
    pub fn shifted_readings(&self) -> Result<u64> {
        self.read(SHIFTED_AT)
    }

    /// How often a program has read a clock that had run too fast or too slow.
    ///
    /// # Errors
    /// If its file cannot be read.
    pub fn drifted_readings(&self) -> Result<u64> {
        self.read(DRIFTED_AT)
    }

    /// Starts a drift period after [`LEAD`]; `rate` returns its rate and its end.
    fn begin(&self, rate: impl FnOnce(DriftPeriod) -> (i64, i64)) -> Result<()> {
        let mut drift = self.drift.lock();
        let since_ns = now_ns()? + i64::try_from(LEAD.as_nanos()).context("a moment")?;
        let ahead_ns = drift.last.ahead_ns(since_ns);
        let without_drift = DriftPeriod { since_ns, ahead_ns, ..DriftPeriod::default() };
        let (rate_ppm, until_ns) = rate(without_drift);
        let next = DriftPeriod { rate_ppm, until_ns, ..without_drift };
        let fields = [next.since_ns, next.ahead_ns, next.rate_ppm, next.until_ns];
        let place = PERIODS_AT + drift.begun % DRIFT_PERIODS * PERIOD_BYTES;
        self.file
            .write_all_at(&fields.map(i64::to_ne_bytes).concat(), place)
            .context("cannot set a clock")?;
        drift.begun += 1;
        drift.last = next;
        self.file.write_all_at(&drift.begun.to_ne_bytes(), BEGUN_AT).context("cannot set a clock")?;
        ensure!(
            now_ns()? < since_ns,
            "this machine stalled while a clock was set, so the clock may have gone back"
        );
        Ok(())
    }

    fn read(&self, at: u64) -> Result<u64> {
        let mut number = [0; 8];
        self.file.read_exact_at(&mut number, at).context("cannot read a clock's file")?;
        Ok(u64::from_ne_bytes(number))
    }
}

/// The time of the real monotonic clock.
fn now_ns() -> Result<i64> {
    let now = clock_gettime(ClockId::CLOCK_MONOTONIC).context("there is no monotonic clock")?;
    Ok(now.tv_sec() * 1_000_000_000 + now.tv_nsec())
}
