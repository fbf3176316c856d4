//! The flags that open a backup's destination.

use clap::Args;

#[derive(Clone, Copy, Debug, Args)]
pub struct StoreFlags {
    /// For S3 without keys: use the role of this machine, container or pod, or the AWS profile's role_arn or credential_process
    #[arg(long, env = "PONTOON_BACKUP_CLOUD_CREDENTIALS")]
    pub cloud_credentials: bool,
}
