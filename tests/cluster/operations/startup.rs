//! Clients that connect before their cluster exists, and processes that start unoptimized or on a kernel without IPv6.

use crate::support::{Cluster, await_text, config_text, connect, free_ports, pontoon, printed, program, until_true};

#[test]
fn an_application_that_starts_with_its_cluster_finds_all_commands() {
    let mut cluster = Cluster::before_init(program(), 3, &config_text(1, &free_ports(3), &[&[1, 2, 3]]), &[]);
    cluster.start_proxy(&["--deadline-ms", "30000", "--cluster-enabled"]);
    let address = &cluster.proxies[0].address;
    let requests: [&[&str]; 5] = [
        &["EVAL", "return 1", "0"],
        &["EVAL_RO", "return redis.call('select', 1)", "0"],
        &["SELECT", "1"],
        &["PUBLISH", "news", "hello"],
        &["CLUSTER", "SLOTS"],
    ];
    std::thread::scope(|scope| {
        for request in requests {
            let mut client = connect(address);
            scope.spawn(move || redis::cmd(request[0]).arg(&request[1..]).exec(&mut client).unwrap());
        }
        cluster.init();
    });
    cluster.end();
}

#[test]
fn status_leads_from_empty_nodes_to_production() {
    let text = config_text(1, &free_ports(1), &[&[1]]) + "[access]\nlinks = \"secret\"\n";
    let mut cluster = Cluster::before_init(program(), 0, &text, &[]);
    assert!(cluster.run(&["secret"]).status.success());
    cluster.start_node("n1");
    let before = printed(&cluster.run(&["status"]));
    assert!(before.contains("`pontoon restore`") && !before.contains("plain links are still allowed"), "{before}");

    cluster.init();
    cluster.start_proxy(&[]);
    let last_line = "missing for production: a password, a backup, a second proxy";
    await_text(&[last_line, "CLIENTS"], || printed(&cluster.run(&["status"])).replace("a memory limit, ", ""));
    let after = printed(&cluster.run(&["status"]));
    assert!(after.starts_with("CLIENTS") && !after.contains("CPU of n1"), "{after}");
    assert!(after.trim_end().lines().next_back().unwrap().starts_with("missing for production"), "{after}");
    assert!(printed(&cluster.run(&["status", "--verbose"])).contains("CPU of n1"));
    assert_eq!(cluster.run(&["may-stop", "n1"]).status.code(), Some(1), "it has the only replica");
    cluster.end();
}

#[test]
fn only_the_unoptimized_build_of_the_quick_profile_says_that_it_is_slow() {
    let is_quick = program().ends_with("/quick/pontoon");
    assert_eq!(printed(&pontoon().arg("--version").output().unwrap()).contains("unoptimized"), is_quick);
    let cluster = Cluster::start(1, &[&[1]], &[]);
    for process in ["n1", "proxy0"] {
        // The warning precedes all other lines.
        until_true("a line in the log", || cluster.log(process).contains(" INFO "));
        assert_eq!(cluster.log(process).matches("`cargo build --release`").count(), usize::from(is_quick));
    }
    cluster.end();
}

/// From now on, this thread and the processes that it starts cannot create IPv6 sockets.
#[cfg(all(target_os = "linux", target_endian = "little"))]
fn disable_ipv6() {
    use libc::{BPF_ABS, BPF_JEQ, BPF_JMP, BPF_LD, BPF_RET, seccomp_data, sock_filter};

    let load = |offset: usize| sock_filter { code: (BPF_LD | BPF_ABS) as u16, jt: 0, jf: 0, k: offset as u32 };
    let skip_unless = |k, skipped| sock_filter { code: (BPF_JMP | BPF_JEQ) as u16, jt: 0, jf: skipped, k };
    let decide = |k| sock_filter { code: BPF_RET as u16, jt: 0, jf: 0, k };
    let mut filter = [
        load(std::mem::offset_of!(seccomp_data, nr)),
        skip_unless(libc::SYS_socket as u32, 3),
        load(std::mem::offset_of!(seccomp_data, args)),
        skip_unless(libc::AF_INET6 as u32, 1),
        decide(libc::SECCOMP_RET_ERRNO | libc::EAFNOSUPPORT as u32),
        decide(libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    // SAFETY: the call has no pointer arguments.
    assert_eq!(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize) }, 0);
    // SAFETY: the kernel copies the program, which lives until the end of this function.
    assert_eq!(unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as usize, &raw const program) }, 0);
}

#[test]
#[cfg(all(target_os = "linux", target_endian = "little"))]
fn the_ipv6_wildcard_also_serves_a_kernel_without_ipv6() {
    let without_ipv6 = std::thread::spawn(|| {
        disable_ipv6();
        assert!(std::net::TcpListener::bind("[::1]:0").is_err());
        let ports = free_ports(2);
        let flags = [&format!("--listen=[::]:{}", ports[0]), "--admin-listen=[::]:0"];
        let mut cluster = Cluster::before_init(program(), 1, &config_text(1, &ports[..1], &[&[1]]), &flags);
        cluster.init();
        cluster.start_proxy(&[
            &format!("--replica-listen=[::]:{}", ports[1]),
            "--admin-listen=[::]:0",
            "--deadline-ms=30000",
        ]);
        redis::cmd("GET").arg("key").exec(&mut connect(&format!("127.0.0.1:{}", ports[1]))).unwrap();
        cluster.end();
    });
    without_ipv6.join().unwrap();
}
