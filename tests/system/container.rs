//! The harness's memory cgroups. `tests/machines/cgroups-v2` repeats this test in each place where cgroups v2 can put it.

use std::process::Command;

use crate::support::Container;

#[test]
fn the_kernel_kills_only_a_process_that_outgrows_its_container() {
    let container = Container::new(32 << 20);
    for (buffer, kills) in [("bs=8M", 0), ("bs=64M", 1)] {
        let [shell, launcher @ ..] = container.launcher();
        let mut command = Command::new(shell);
        command.args(launcher).args(["dd", "if=/dev/zero", "of=/dev/null", "count=1", "status=none", buffer]);
        assert_eq!(command.status().unwrap().success(), kills == 0, "{buffer}");
        assert_eq!(container.kills(), kills, "{buffer}");
    }
}
