//! Simulated time and randomness, injected at the C library.
//!
//! Our services, tokio, hyper and the standard library read clocks and random numbers in a hundred places. Instead of a
//! seam in each, this program defines its own `clock_gettime` and `getrandom`, which the linker prefers to those of the C
//! library. On a thread that runs a world they answer from its time and seed; on other threads they call the kernel. So
//! the production code runs unchanged, and the same seed gives the same run (docs/internals/testing.md).

#![allow(unsafe_code, reason = "libc functions cannot be overridden in safe code")]

use super::log;
use libc::{c_int, c_long, c_uint, c_void, clockid_t, size_t, ssize_t, timespec};
use std::cell::Cell;
use std::time::Duration;

/// Initial value of the monotonic clocks; arbitrary.
const BOOTED_FOR: Duration = Duration::from_secs(86_400);
/// Initial value of the wall clock.
const SINCE_1970: Duration = Duration::from_secs(1_300_000_000);

/// Maximum clock reads within one turn of all hosts; a few hundred are usual.
const CLOCK_READS_MAX: u32 = 200_000;

#[derive(Clone, Copy)]
struct ThreadWorld {
    elapsed: Duration,
    /// State of the generator (splitmix64).
    drawn: u64,
    /// Clock reads since the time last advanced.
    asked: u32,
}

thread_local! {
    static WORLD: Cell<Option<ThreadWorld>> = const { Cell::new(None) };
}

/// Switches this thread to a world's time and randomness.
pub(crate) fn begin(seed: u64) {
    WORLD.set(Some(ThreadWorld { elapsed: Duration::ZERO, drawn: seed, asked: 0 }));
}

/// Advances the world's clocks.
pub(crate) fn set_elapsed(elapsed: Duration) {
    let world = WORLD.get().expect("a world has begun on this thread");
    WORLD.set(Some(ThreadWorld { elapsed, asked: 0, ..world }));
}

/// How long the world of this thread has lasted.
pub(crate) fn elapsed() -> Duration {
    world().map_or(Duration::ZERO, |world| world.elapsed)
}

/// The world of this thread, if any. Also works during thread teardown.
fn world() -> Option<ThreadWorld> {
    WORLD.try_with(Cell::get).ok().flatten()
}

/// Ends the process on a busy loop that reads the clock without waiting: simulated time would never advance.
fn count_clock_read(world: ThreadWorld) {
    if world.asked == CLOCK_READS_MAX {
        WORLD.set(None);
        log::print();
        println!("a task polls the clock in a busy loop, and never waits");
        std::process::abort();
    }
    WORLD.set(Some(ThreadWorld { asked: world.asked + 1, ..world }));
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: clockid_t, out: *mut timespec) -> c_int {
    let Some(world) = world() else {
        // SAFETY: the system call takes the same arguments, and the caller guarantees that they are valid.
        let result = unsafe { libc::syscall(libc::SYS_clock_gettime, c_long::from(clock), out) };
        return c_int::try_from(result).unwrap_or(-1);
    };
    count_clock_read(world);
    let wall = matches!(clock, libc::CLOCK_REALTIME | libc::CLOCK_REALTIME_COARSE);
    let now = world.elapsed + if wall { SINCE_1970 } else { BOOTED_FOR };
    let seconds = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    // SAFETY: the caller passes a valid output pointer, as for the C library's function.
    unsafe { out.write(timespec { tv_sec: seconds, tv_nsec: i64::from(now.subsec_nanos()) }) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(out: *mut c_void, bytes: size_t, flags: c_uint) -> ssize_t {
    let Some(mut world) = world() else {
        // SAFETY: the system call takes the same arguments, and the caller guarantees that they are valid.
        let result = unsafe { libc::syscall(libc::SYS_getrandom, out, bytes, flags) };
        return ssize_t::try_from(result).unwrap_or(-1);
    };
    for at in 0..bytes {
        world.drawn = world.drawn.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = world.drawn;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        let [byte, ..] = (mixed ^ (mixed >> 31)).to_be_bytes();
        // SAFETY: the caller passes a buffer of this length.
        unsafe { out.cast::<u8>().add(at).write(byte) };
    }
    WORLD.set(Some(world));
    ssize_t::try_from(bytes).unwrap_or(-1)
}
