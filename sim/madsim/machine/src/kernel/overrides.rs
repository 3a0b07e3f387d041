//! Overrides libc's `syscall`, through which two things would escape madsim.
//!
//! - ring gets its random bytes with `syscall(SYS_getrandom)`, so TLS would differ in each run.
//! - A real lock or channel waits with `syscall(SYS_futex)`. No other thread could wake it, so the run would hang.
#![expect(unsafe_code, reason = "overriding a C function needs an unmangled symbol and a foreign call")]

use std::cell::Cell;
use std::ffi::c_void;
use std::ptr;
use std::sync::atomic::{AtomicPtr, Ordering};

use libc::c_long;

use crate::kernel::world;

type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;

thread_local! {
    static IS_SIMULATING: Cell<bool> = const { Cell::new(false) };
}

/// Applies the overrides to the calling thread.
pub(crate) fn enable() {
    IS_SIMULATING.set(true);
}

/// Replaces libc's variadic function. On x86-64, integers are passed to both kinds of function in the same way.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    a: c_long,
    b: c_long,
    c: c_long,
    d: c_long,
    e: c_long,
    f: c_long,
) -> c_long {
    if IS_SIMULATING.get() {
        // A request for no bytes only probes whether the system call exists.
        if number == libc::SYS_getrandom && b > 0 {
            // SAFETY: the caller has passed a buffer and its length, which madsim's `getrandom` takes as well.
            return unsafe { libc::getrandom(a as *mut c_void, b as usize, c as u32) } as c_long;
        }
        let operation = b as i32 & libc::FUTEX_CMD_MASK;
        if number == libc::SYS_futex && [libc::FUTEX_WAIT, libc::FUTEX_WAIT_BITSET].contains(&operation) {
            IS_SIMULATING.set(false);
            world::unsimulated("a wait for a real lock or channel");
        }
    }
    // SAFETY: the arguments are the caller's. The kernel ignores those that the system call does not have.
    unsafe { original()(number, a, b, c, d, e, f) }
}

/// Returns libc's function. A `OnceLock` would call `syscall` itself.
fn original() -> Syscall {
    static FOUND: AtomicPtr<c_void> = AtomicPtr::new(ptr::null_mut());
    let mut function = FOUND.load(Ordering::Relaxed);
    if function.is_null() {
        // SAFETY: the name is a C string.
        function = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        assert!(!function.is_null(), "libc should be linked dynamically");
        FOUND.store(function, Ordering::Relaxed);
    }
    // SAFETY: libc's `syscall` has this type.
    unsafe { std::mem::transmute::<*mut c_void, Syscall>(function) }
}
