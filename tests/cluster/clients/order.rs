//! The order of pipelines across shards, and the proxy's flags for it.

use redis::Commands;

use crate::support::{Cluster, await_text, printed};

#[test]
fn a_long_pipeline_of_scripts_and_commands_runs_in_order_and_an_outage_looks_like_a_restart() {
    let mut cluster = Cluster::start(1, &[&[1], &[1], &[1]], &[]);
    cluster.start_proxy(&["--order", "all", "--outage-errors", "redis"]);
    await_text(&["--order all", "--outage-errors redis"], || printed(&cluster.run(&["status"])));
    let (mut client, mut pipeline) = (cluster.connect_to(1), redis::pipe());
    let pass_on = "return redis.call('INCRBY', KEYS[2], redis.call('GETDEL', KEYS[1]))";
    let sha: String = redis::cmd("SCRIPT").arg("LOAD").arg(pass_on).query(&mut client).unwrap();
    for number in 0..300 {
        pipeline.incr(number, 1).ignore().cmd("EVALSHA").arg(&sha).arg(2).arg(number).arg(number + 1);
    }
    assert_eq!(pipeline.query(&mut client), Ok(Vec::from_iter(1..=300)));

    cluster.nodes.get_mut("n1").unwrap().kill();
    assert_eq!(client.get::<_, u32>(300).unwrap_err().code(), Some("LOADING"));
    assert!(client.get::<_, u32>(300).unwrap_err().is_io_error());
    cluster.end();
}
