//! Replacements for functions of the C library, and the file that they share with the test.
//!
//! All of the crate's `unsafe` is here. The functions may be called anywhere, so nothing here allocates, locks or panics.

#![expect(unsafe_code, reason = "C functions that write through pointers, and a mapped file")]

use std::ffi::{c_int, c_long, c_void};
use std::ptr::{self, NonNull};
use std::sync::atomic::{AtomicI64, AtomicPtr, AtomicU64, Ordering};

use libc::{clockid_t, time_t, timespec, timeval};

const FILE_VARIABLE: &std::ffi::CStr = c"MUSTER_CLOCK_FILE";
const SECOND_NS: i64 = 1_000_000_000;

/// How many periods of drift are kept. Older ones are no longer needed.
const DRIFT_PERIODS: usize = 64;
const MILLION: i64 = 1_000_000;

/// The content of the file.
#[repr(C)]
struct ClockFile {
    shift_ns: AtomicI64,
    shifted: AtomicU64,
    drifted: AtomicU64,
    /// The number of periods. The last one is at `(begun - 1) % DRIFT_PERIODS`, and is complete before it is counted.
    begun: AtomicU64,
    periods: [DriftPeriod; DRIFT_PERIODS],
}

/// A period in which all clocks run at the same wrong rate. Times are those of the right monotonic clock.
#[repr(C)]
struct DriftPeriod {
    since_ns: AtomicI64,
    /// How far ahead the clocks are at its start.
    ahead_ns: AtomicI64,
    /// The rate in parts per million.
    rate_ppm: AtomicI64,
    /// When the clocks run normally again.
    until_ns: AtomicI64,
}

impl DriftPeriod {
    /// How far ahead the clocks are at `now_ns`; `None` before the start.
    fn ahead_ns(&self, now_ns: i64) -> Option<i64> {
        let since_ns = self.since_ns.load(Ordering::Relaxed);
        if now_ns < since_ns {
            return None;
        }
        let gaining_ns = now_ns.min(self.until_ns.load(Ordering::Relaxed)).saturating_sub(since_ns);
        let rate_ppm = self.rate_ppm.load(Ordering::Relaxed);
        // Computed in two parts, because the product with a million would overflow after some hours.
        let gained_ns = (gaining_ns / MILLION)
            .saturating_mul(rate_ppm)
            .saturating_add((gaining_ns % MILLION).saturating_mul(rate_ppm) / MILLION);
        Some(self.ahead_ns.load(Ordering::Relaxed).saturating_add(gained_ns))
    }
}

/// The address of the mapping: null before the first use, dangling if there is no file.
static SHARED: AtomicPtr<ClockFile> = AtomicPtr::new(ptr::null_mut());

/// `clock_gettime(2)`, with clocks that may be wrong.
///
/// # Safety
/// As for the system call, which checks the pointer and returns `EFAULT` if it is invalid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn clock_gettime(clock: clockid_t, time: *mut timespec) -> c_int {
    // SAFETY: the kernel checks the pointer before anything here uses it.
    let answer = unsafe { libc::syscall(libc::SYS_clock_gettime, c_long::from(clock), time) };
    let wall = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    let monotonic = matches!(
        clock,
        libc::CLOCK_MONOTONIC
            | libc::CLOCK_MONOTONIC_COARSE
            | libc::CLOCK_MONOTONIC_RAW
            | libc::CLOCK_BOOTTIME
    );
    if answer == 0 && (wall || monotonic) {
        // SAFETY: the kernel has just written to this pointer.
        let time = unsafe { &mut *time };
        *time = skewed(*time, wall);
    }
    if answer == 0 { 0 } else { -1 }
}

/// `gettimeofday(2)`, with the same clock.
///
/// # Safety
/// `time` is null or may be written to. The time zone is obsolete and not set.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn gettimeofday(time: *mut timeval, _zone: *mut c_void) -> c_int {
    let mut now = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a local variable.
    let answer = unsafe { clock_gettime(libc::CLOCK_REALTIME, &raw mut now) };
    if let Some(mut time) = NonNull::new(time)
        && answer == 0
    {
        // SAFETY: the caller guarantees that `time` is writable.
        *unsafe { time.as_mut() } = timeval { tv_sec: now.tv_sec, tv_usec: now.tv_nsec / 1_000 };
    }
    answer
}

/// `time(2)`, with the same clock.
///
/// # Safety
/// `time` is null or may be written to.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn time(time: *mut time_t) -> time_t {
    let mut now = timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a local variable.
    let answer = unsafe { clock_gettime(libc::CLOCK_REALTIME, &raw mut now) };
    let seconds = if answer == 0 { now.tv_sec } else { -1 };
    if let Some(mut time) = NonNull::new(time) {
        // SAFETY: the caller guarantees that `time` is writable.
        *unsafe { time.as_mut() } = seconds;
    }
    seconds
}

/// The time to return if the right time is `time`.
fn skewed(time: timespec, wall: bool) -> timespec {
    let Some(shared) = shared() else { return time };
    let shift_ns = if wall { shared.shift_ns.load(Ordering::Relaxed) } else { 0 };
    if shift_ns != 0 {
        shared.shifted.fetch_add(1, Ordering::Relaxed);
    }
    let ahead_ns = ahead_ns(shared, time, wall);
    if ahead_ns != 0 {
        shared.drifted.fetch_add(1, Ordering::Relaxed);
    }
    if shift_ns == 0 && ahead_ns == 0 {
        return time;
    }
    // Times before 1970, or before the machine was started, are impossible.
    let skewed = nanoseconds(time).saturating_add(shift_ns).saturating_add(ahead_ns).max(0);
    timespec { tv_sec: skewed / SECOND_NS, tv_nsec: skewed % SECOND_NS }
}

/// How far ahead all clocks are.
fn ahead_ns(shared: &ClockFile, time: timespec, wall: bool) -> i64 {
    let begun = shared.begun.load(Ordering::Acquire);
    if begun == 0 {
        return 0;
    }
    let now_ns = if wall {
        let mut now = timespec { tv_sec: 0, tv_nsec: 0 };
        let monotonic = c_long::from(libc::CLOCK_MONOTONIC);
        // SAFETY: the pointer is to a local variable.
        let answer = unsafe { libc::syscall(libc::SYS_clock_gettime, monotonic, &raw mut now) };
        if answer != 0 {
            return 0;
        }
        nanoseconds(now)
    } else {
        nanoseconds(time)
    };
    // Each period is written shortly before its start, so that no clock ever goes back. Until then, the previous one applies.
    let period = |number: u64| {
        let place = usize::try_from(number % DRIFT_PERIODS as u64).ok()?;
        shared.periods.get(place)?.ahead_ns(now_ns)
    };
    (begun.saturating_sub(DRIFT_PERIODS as u64)..begun).rev().find_map(period).unwrap_or(0)
}

fn nanoseconds(time: timespec) -> i64 {
    time.tv_sec.saturating_mul(SECOND_NS).saturating_add(time.tv_nsec)
}

fn shared() -> Option<&'static ClockFile> {
    let mut mapped = SHARED.load(Ordering::Acquire);
    if mapped.is_null() {
        // Two threads may both map the file, which does no harm.
        mapped = map().unwrap_or(ptr::dangling_mut());
        SHARED.store(mapped, Ordering::Release);
    }
    if mapped == ptr::dangling_mut() {
        return None;
    }
    // SAFETY: `map` returned the address. The mapping is permanent, large enough, and contains only atomics.
    Some(unsafe { &*mapped })
}

/// Maps the file; `None` if there is no file with the right size.
fn map() -> Option<*mut ClockFile> {
    // SAFETY: the name and the path are C strings; the file is checked to be as long as what is
    // mapped; the descriptor is closed once, and the mapping stays without it.
    unsafe {
        let path = libc::getenv(FILE_VARIABLE.as_ptr());
        if path.is_null() {
            return None;
        }
        let file = libc::open(path, libc::O_RDWR | libc::O_CLOEXEC);
        if file < 0 {
            return None;
        }
        let bytes = size_of::<ClockFile>();
        let long_enough = usize::try_from(libc::lseek(file, 0, libc::SEEK_END)).is_ok_and(|end| end >= bytes);
        let rights = libc::PROT_READ | libc::PROT_WRITE;
        let mapped = if long_enough {
            libc::mmap(ptr::null_mut(), bytes, rights, libc::MAP_SHARED, file, 0)
        } else {
            libc::MAP_FAILED
        };
        libc::close(file);
        (mapped != libc::MAP_FAILED).then_some(mapped.cast())
    }
}
