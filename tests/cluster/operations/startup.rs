//! Clients that connect before their cluster exists.

use crate::support::{Cluster, config_text, connect, free_ports, program};

#[test]
fn an_application_that_starts_with_its_cluster_finds_all_commands() {
    let mut cluster = Cluster::before_init(program(), 3, &config_text(1, &free_ports(3), &[&[1, 2, 3]]), &[]);
    cluster.start_proxy(&["--deadline-ms", "30000"]);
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
