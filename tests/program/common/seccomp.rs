//! What a container takes from a process: a system call that fails, or a capability, in the calling thread and in what this thread starts.

/// Makes the system call with this number fail with `errno`. Returns whether the kernel took the filter.
pub(crate) fn forbid(call: libc::c_long, errno: i32) -> bool {
    const LOAD_WORD: u16 = (libc::BPF_LD | libc::BPF_W | libc::BPF_ABS) as u16;
    const JUMP_EQUAL: u16 = (libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K) as u16;
    const RETURN: u16 = (libc::BPF_RET | libc::BPF_K) as u16;
    let instruction = |code, jt, jf, k| libc::sock_filter { code, jt, jf, k };
    let mut filter = [
        instruction(LOAD_WORD, 0, 0, 0),
        instruction(JUMP_EQUAL, 0, 1, call as u32),
        instruction(RETURN, 0, 0, libc::SECCOMP_RET_ERRNO | errno as u32),
        instruction(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the program and its instructions live through the call, which copies them; it holds for this thread alone.
    unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &raw const program) == 0
    }
}

/// Takes a capability from what this thread starts. Whoever may not do this does not have the capability either.
pub(crate) fn renounce(capability: libc::c_ulong) {
    // SAFETY: no pointers.
    unsafe { libc::prctl(libc::PR_CAPBSET_DROP, capability, 0, 0, 0) };
}

/// Turns `sched_yield` off, if the kernel allows that. A core yields after each long round, and without optimization all rounds are long.
/// On a busy machine each yield gives a whole time slice to other programs, so a write takes hundreds of milliseconds.
pub(crate) fn never_yield() {
    thread_local!(static IS_OFF: bool = forbid(libc::SYS_sched_yield, libc::ENOSYS));
    IS_OFF.with(|_| ());
}
