//! Backups, exports and imports. The mirror needs a real server, and is in `tests/oracle/way_back/`.

use serde_json::Value;

use super::{check, fill};
use crate::support::{Cluster, config_text, free_ports, pontoon, printed, program};

const COUNT: usize = 20;
const BYTES: usize = 2000;

fn succeed(cluster: &Cluster, words: &[&str]) -> String {
    let output = cluster.run(words);
    assert!(output.status.success(), "{}", printed(&output));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn a_backup_has_them_and_an_export_has_those_that_its_target_can_load() {
    let source = Cluster::start(1, &[&[1], &[1]], &[]);
    fill(&mut source.connect(), COUNT, BYTES);
    let [backup, file] = ["backup", "export.rdb"].map(|name| source.data(name).to_str().unwrap().to_owned());
    succeed(&source, &["backup", &backup]);
    let mut target = Cluster::before_init(program(), 1, &config_text(1, &free_ports(1), &[&[1]]), &[]);
    succeed(&target, &["restore", &backup]);
    target.start_proxy(&[]);
    check(&mut target.connect(), COUNT, BYTES);

    for (flags, keys, code) in [(&["--with-modules", "json"][..], COUNT, 3), (&[], 2 * COUNT, 0)] {
        let output = source.run(&[&["export", &file, "--json"], flags].concat());
        assert_eq!(output.status.code(), Some(code), "{}", printed(&output));
        let counts: Value = serde_json::from_slice(&output.stdout).unwrap();
        assert_eq!([&counts["keys"], &counts["module_keys_left_out"]], [keys, 2 * COUNT - keys]);
    }
    redis::cmd("FLUSHALL").exec(&mut target.connect()).unwrap();
    for flags in [&[][..], &["--compare"]] {
        let mut import = pontoon();
        import.args(["import", &file, "--to", &target.proxies[0].address]).args(flags).current_dir(&target.dir);
        let output = import.output().unwrap();
        assert!(output.status.success(), "{}", printed(&output));
    }
    check(&mut target.connect(), COUNT, BYTES);
    target.end();
    source.end();
}
