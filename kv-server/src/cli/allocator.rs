//! Returns the allocator's free memory to the kernel.

use std::{ffi::c_long, hint::black_box, io, thread, time::Duration};

/// Half of mimalloc's purge delay.
const INTERVAL: Duration = Duration::from_millis(500);

/// A free block of this size is released at once. One large request passes through several buffers, which seldom reuse each other's
/// memory, and would all stay resident.
const LARGE_BLOCK_KIB: c_long = 4 << 10;

/// Starts a thread that releases the pages which have been free for a second.
///
/// By itself, mimalloc keeps them four times as long, and looks at them only once in thousands of allocations. Neither a few large
/// responses nor an idle node get there.
#[expect(clippy::disallowed_methods, reason = "it is a timer, and waits for no condition")]
pub(super) fn start_purging() -> io::Result<()> {
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_mult, 1);
    mimalloc::option_set(mimalloc::sys::mi_option_arena_purge_immediate_size, LARGE_BLOCK_KIB);
    let purge = || {
        // A thread collects nothing until it has a heap.
        drop(black_box(Box::new(0_u8)));
        loop {
            thread::sleep(INTERVAL);
            mimalloc::collect(false);
        }
    };
    thread::Builder::new().name("kv-allocator".to_owned()).spawn(purge).map(drop)
}
