//! Edits from any machine: `pontoon apply`, and the refusal of stale copies.

use std::fs;

use crate::support::access::{add_user, await_status, log_in, save, says};
use crate::support::cli::json_of;
use crate::support::{Cluster, await_text, printed, until_true};

fn edited(text: &str, version: u64, line: &str) -> String {
    let rest = text.split_once('\n').expect("the version is in the first line").1;
    format!("version = {version}\n{line}\n{rest}")
}

#[test]
fn an_edit_that_no_process_watches_is_named_and_applied() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let copy = cluster.data("operators.toml");
    save(&copy, &edited(&fs::read_to_string(&copy).unwrap(), 2, "scripts = { steps = 200_000 }"));
    assert!(says(&cluster, &["status"]).contains("pontoon apply"));
    let plan = says(&cluster, &["plan", copy.to_str().unwrap()]);
    assert!(plan.contains("pontoon apply") && plan.contains("scripts"), "{plan}");
    let unconfirmed = cluster.run(&["apply"]);
    assert!(!unconfirmed.status.success() && printed(&unconfirmed).contains("--yes"));
    assert_eq!(cluster.status()["version"], 1);
    assert_eq!(json_of(&cluster.run(&["apply", "--yes", "--json"]))["version"], 2);
    assert!(says(&cluster, &["apply", "--yes"]).contains("nothing was changed"));
    assert!(!says(&cluster, &["status"]).contains("pontoon apply"));
    cluster.end();
}

#[test]
fn a_stale_copy_undoes_nothing_even_after_a_crash_and_a_current_copy_works() {
    let mut cluster = Cluster::start(1, &[&[1]], &[]);
    let stale = fs::read_to_string(cluster.config()).unwrap();
    until_true("the baseline", || cluster.data(".shards.toml.base").exists());
    let password = add_user(&cluster, "shop ~*");
    let undoing = "would undo the addition of user `default`, the addition of user `shop`";
    let raised = edited(&stale, 3, "confirm_open = 3");
    save(&cluster.config(), &raised);
    await_text(&[undoing], || cluster.log("n1"));
    await_status(&cluster, undoing);
    assert!(says(&cluster, &["apply", "--yes", cluster.config().to_str().unwrap()]).contains(undoing));

    cluster.proxies.clear();
    cluster.nodes.get_mut("n1").unwrap().kill();
    cluster.start_node("n1");
    await_status(&cluster, undoing);
    assert_eq!(cluster.status()["version"], 2);

    let current = fs::read_to_string(cluster.data("operators.toml")).unwrap();
    save(&cluster.config(), &edited(&current, 3, "scripts = { steps = 200_000 }"));
    until_true("version 3", || cluster.status()["version"] == 3);
    cluster.start_proxy(&[]);
    assert_eq!(log_in(&cluster, "shop", &password).ask("SET k v"), "+OK");
    cluster.end();
}

#[test]
fn a_copy_of_unknown_descent_removes_no_user_without_a_look_at_the_plan() {
    let cluster = Cluster::start(1, &[&[1]], &[]);
    let stale = fs::read_to_string(cluster.config()).unwrap();
    add_user(&cluster, "shop ~*");
    let copy = cluster.data("mailed.toml");
    let apply = ["apply", "--yes", copy.to_str().unwrap()];
    fs::remove_file(cluster.data(".operators.toml.base")).unwrap();
    save(&copy, &edited(&stale, 3, "confirm_open = 3"));
    assert!(says(&cluster, &apply).contains("it would remove user `default`, user `shop`"));
    save(&copy, &edited(&stale, 3, "confirm_open = 3\nbase = 2"));
    assert!(says(&cluster, &apply).contains("accepted as version 3"));
    cluster.end();
}
