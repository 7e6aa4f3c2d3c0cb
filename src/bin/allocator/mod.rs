//! The one call of the two programs that the library may not make.

/// Lets the node give freed memory back to the system. glibc keeps it otherwise, and a peer would stay at its peak.
pub fn configure() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    {
        // SAFETY: this is the signature in malloc_trim(3). The function is thread-safe, and accepts any argument.
        #[allow(unsafe_code)]
        unsafe extern "C" {
            safe fn malloc_trim(pad: usize) -> std::ffi::c_int;
        }
        rumormill::cli::give_memory_back_with(|| _ = malloc_trim(0));
    }
}
