//! The TLS metrics that nodes and proxies share.

use std::sync::atomic::Ordering;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use crate::net::tls::Keyring;

pub fn register_metrics(registry: &mut Registry, keyring: &Keyring) {
    let (counts, report) = (keyring.counts(), keyring.load().report());
    for (name, meaning, count) in [
        ("tls_handshakes", "Successful client TLS handshakes", &counts.handshakes),
        ("tls_handshake_failures", "Client TLS handshakes that failed or timed out", &counts.handshakes_failed),
        ("plain_clients_refused", "Clients refused for connecting without TLS", &counts.plain_refused),
        (
            "link_handshake_failures",
            "Link handshakes in which the peer did not prove the secret, and failed handshakes with Redis servers",
            &counts.links_failed,
        ),
    ] {
        registry.register(name, meaning, ConstCounter::new(count.load(Ordering::Relaxed)));
    }
    let mut gauge =
        |name: &str, meaning: &str, value: u64| registry.register(name, meaning, ConstGauge::new(value.cast_signed()));
    gauge("link_secrets", "Secrets that are accepted on links", report.secrets.len() as u64);
    gauge(
        "key_files_refused",
        "Whether the secret or certificate files differ from those in use",
        u64::from(!report.troubles.is_empty()),
    );
    // Omit these if there is no certificate: an alert would read zero as expired.
    if let Some(certificate) = report.certificate {
        gauge(
            "certificate_expiry_timestamp_seconds",
            "When the certificate for clients, or one that it depends on, expires",
            certificate.expires_unix_seconds,
        );
        gauge(
            "certificate_start_timestamp_seconds",
            "When the certificate for clients and its issuers are all valid",
            certificate.periods.iter().map(|period| period.from).max().unwrap_or_default(),
        );
        gauge(
            "certificate_warning_timestamp_seconds",
            "When warnings about the expiry begin",
            certificate.periods.iter().map(|period| period.warn_from).min().unwrap_or_default(),
        );
    }
}
