//! [Chooses the cluster](crate::cluster::client::census) for a proxy's workers, and ends the proxy if the choice proves wrong.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::sleep;

use super::links::Upstreams;
use super::worker::{Mail, MailSender};
use crate::cluster::client::census::{Census, Confirmation};
use crate::cluster::client::operator::{Operator, Target};
use crate::cluster::reload::baseline::Baseline;
use crate::protocol::internal::control::{ControlReply, ControlRequest};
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
    baseline: Baseline,
    workers: Vec<MailSender>,
    confirmation: Confirmation,
}

impl ClusterChoice {
    /// Tells the workers to wait for the choice. Call this before they learn of any node.
    pub fn start(
        name: &str,
        process: Arc<Process>,
        file: watch::Receiver<ShardsConfig>,
        baseline: Baseline,
        workers: Vec<MailSender>,
    ) -> Self {
        let operator = Operator { keyring: process.keyring.clone(), ..Operator::new(name) };
        let choice = Self { operator, process, file, baseline, workers, confirmation: Confirmation::default() };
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
        let mut logged = None;
        loop {
            let census = self.count().await;
            let obstacle = match census.choice() {
                Some(chosen) if self.may_serve(chosen).await => return (chosen, census),
                Some(chosen) => Some(format!(
                    "the file's addresses lead to cluster {chosen}, but the file was last current in another cluster: correct the \
                     addresses, or replace the file with the output of `pontoon reshard show`"
                )),
                None => census.tie(),
            };
            if let Some(obstacle) = obstacle.filter(|obstacle| logged.as_ref() != Some(obstacle)) {
                tracing::error!("nothing is served, because {obstacle}");
                logged = Some(obstacle);
            }
            sleep(CHOICE_PAUSE).await;
        }
    }

    /// A file that was last current in another cluster means this one only if this was restored from that, or has accepted the file.
    async fn may_serve(&self, cluster: ClusterId) -> bool {
        if !self.baseline.is_from_none_of([cluster]) {
            return true;
        }
        let file = self.file.borrow().clone();
        let answers = self.operator.ask_all(&Target::of_config(&file), &ControlRequest::Catalog).await;
        answers.into_iter().any(|answer| match answer {
            Ok(ControlReply::Catalog(Some(catalog))) if catalog.cluster == cluster => {
                !self.baseline.is_foreign(&catalog) || catalog.conflict(&file).is_none()
            }
            _ => false,
        })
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
