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
    gauge("link_secrets", "Secrets that are accepted on links; 2 during a rotation", report.secrets.len() as u64);
    gauge(
        "key_files_refused",
        "Whether the secret or certificate files differ from those in use",
        u64::from(!report.troubles.is_empty()),
    );
    // Omit these if there is no certificate: an alert would read zero as expired.
    if let Some(certificate) = report.certificate {
        let valid_from = certificate.periods.iter().map(|period| period.from).max().unwrap_or_default();
        let warn_from = certificate.periods.iter().map(|period| period.warn_from).min().unwrap_or_default();
        register_certificate(registry, valid_from, warn_from, certificate.expires_unix_seconds);
    }
}

/// Registers the Unix times of a certificate's life.
fn register_certificate(registry: &mut Registry, valid_from: u64, warn_from: u64, expires: u64) {
    let mut gauge =
        |name: &str, meaning: &str, value: u64| registry.register(name, meaning, ConstGauge::new(value.cast_signed()));
    gauge(
        "certificate_expiry_timestamp_seconds",
        "Earliest expiry of the certificate for clients, its issuers and the CAs in ca.crt",
        expires,
    );
    gauge(
        "certificate_start_timestamp_seconds",
        "When the certificate for clients and its issuers are all valid",
        valid_from,
    );
    gauge("certificate_warning_timestamp_seconds", "When warnings about the expiry begin", warn_from);
}

#[cfg(test)]
mod tests {
    use prometheus_client::encoding::text::encode;

    use super::*;

    #[test]
    fn the_generated_page_of_metrics_is_current() {
        let mut root = Registry::default();
        for prefix in ["pontoon_node", "pontoon_proxy"] {
            register_certificate(root.sub_registry_with_prefix(prefix), 0, 0, 0);
        }
        let mut text = String::new();
        encode(&mut text, &root).unwrap();
        crate::metrics_page::check_section("Processes with a certificate", &text);
    }
}
