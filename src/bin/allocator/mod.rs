//! The calls to the allocator of glibc. They need `unsafe`, which the library forbids, so the two
//! programs make them.

/// Lets the node give freed memory back to the system. glibc keeps it otherwise, and a peer would
/// stay at its peak.
pub fn configure() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: these are the signatures in malloc_trim(3) and mallinfo(3). Both functions lock
        // each arena while they visit it, and accept any argument. `mallinfo2` would need glibc
        // 2.33.
        #[allow(unsafe_code)]
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
            safe fn mallinfo() -> nix::libc::mallinfo;
        }

        rumormill::cli::give_memory_back_with(rumormill::cli::Allocator {
            bytes_in_use: || {
                let nix::libc::mallinfo { uordblks: in_arenas, hblkhd: mapped, .. } = mallinfo();
                in_arenas.wrapping_add(mapped).cast_unsigned()
            },
            trim: || _ = malloc_trim(0),
        });
    }
}
