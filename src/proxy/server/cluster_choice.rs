//! [Chooses the cluster](crate::cluster::client::census) for a proxy's workers, and ends the proxy if the choice proves wrong.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::links::Upstreams;
use super::worker::{Mail, MailSender};
use crate::cluster::client::census::{Census, Confirmation};
use crate::cluster::client::operator::{Operator, Target};
use crate::proxy::process::Process;
use crate::topology::{Catalog, ClusterId, ShardsConfig};

/// The pause between two counts while no cluster is chosen.
const CHOICE_PAUSE: Duration = Duration::from_millis(250);
/// The same while the choice is not confirmed.
const RECOUNT_PAUSE: Duration = Duration::from_secs(1);
/// The nodes of a new cluster join it one after another, so a minority is logged only after so many counts.
const QUIET_RECOUNTS: u64 = 3;

pub struct ClusterChoice {
    operator: Operator,
    process: Arc<Process>,
    file: watch::Receiver<ShardsConfig>,
    workers: Vec<MailSender>,
    confirmation: Confirmation,
}

impl ClusterChoice {
    /// Tells the workers to wait for the choice. Call this before they learn of any node.
    pub fn start(
        name: &str,
        process: Arc<Process>,
        file: watch::Receiver<ShardsConfig>,
        workers: Vec<MailSender>,
    ) -> Self {
        let operator = Operator { keyring: process.keyring.clone(), ..Operator::new(name) };
        let choice = Self { operator, process, file, workers, confirmation: Confirmation::default() };
        choice.tell_workers(None);
        choice
    }

    pub fn confirmation(&self) -> Confirmation {
        self.confirmation.clone()
    }

    /// Runs until the choice is confirmed or refuted.
    pub async fn run(self, catalog: impl Fn() -> Option<Arc<Catalog>>) {
        let (chosen, mut census) = self.choose().await;
        self.tell_workers(Some(chosen));
        let mut recounts = 0;
        while census.majority() != Some(chosen) {
            if recounts == QUIET_RECOUNTS {
                tracing::warn!(cluster = %chosen, "serving a cluster that no more than half of the file's nodes name");
            }
            recounts += 1;
            if let Some(other) = census.choice().filter(|other| *other != chosen) {
                return self.process.exit.make(format!(
                    "this proxy has served cluster {chosen}, but more nodes of its file belong to cluster {other}: start it again"
                ));
            }
            let file = self.file.borrow().clone();
            if let Some(catalog) = catalog()
                && self.confirmation.check(&self.operator, &file, &catalog).await
            {
                return;
            }
            sleep(RECOUNT_PAUSE).await;
            census = self.count().await;
        }
        self.confirmation.grant();
    }

    async fn choose(&self) -> (ClusterId, Census) {
        let mut has_logged_tie = false;
        loop {
            let census = self.count().await;
            if let Some(chosen) = census.choice() {
                return (chosen, census);
            }
            if let Some(tie) = census.tie().filter(|_| !has_logged_tie) {
                tracing::error!("nothing is served, because {tie}");
                has_logged_tie = true;
            }
            sleep(CHOICE_PAUSE).await;
        }
    }

    async fn count(&self) -> Census {
        let targets = Target::of_config(&self.file.borrow());
        Census::take(&self.operator, targets).await
    }

    fn tell_workers(&self, cluster: Option<ClusterId>) {
        for worker in &self.workers {
            worker.send(Mail::Upstreams(Upstreams::Cluster(cluster)));
        }
    }
}
