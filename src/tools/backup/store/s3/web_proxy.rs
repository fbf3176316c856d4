//! Chooses the web proxy for a URL from the usual variables. A host that either curl or Go would reach directly is reached directly.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::Url;

use super::settings::Environment;

#[derive(Clone)]
pub struct WebProxies(Environment);

impl WebProxies {
    pub fn new(environment: &Environment) -> Self {
        Self(environment.clone())
    }

    /// `None` means a direct connection. The error does not repeat the variable's value, which may contain a password.
    pub fn choose(&self, url: &Url) -> Result<Option<Url>, String> {
        let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']).trim_end_matches('.');
        let port = url.port_or_known_default().unwrap_or_default();
        let lists = ["no_proxy", "NO_PROXY"].into_iter().filter_map(|name| self.0.get(name));
        let mut exceptions = lists.flat_map(|list| list.split(|it: char| it == ',' || it.is_whitespace()));
        if host == "localhost"
            || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
            || exceptions.any(|entry| covers(&entry.to_ascii_lowercase(), host, port))
        {
            return Ok(None);
        }
        let own = if url.scheme() == "https" { ["https_proxy", "HTTPS_PROXY"] } else { ["http_proxy", "HTTP_PROXY"] };
        let value = |name| Some((name, self.0.get(name)?));
        // A SOCKS proxy in ALL_PROXY is meant for other programs.
        let general = ["all_proxy", "ALL_PROXY"].into_iter().filter_map(value).find(|it| !it.1.starts_with("socks"));
        let Some((name, text)) = own.into_iter().find_map(value).or(general) else { return Ok(None) };
        let proxy = if text.contains("://") { Url::parse(text) } else { Url::parse(&format!("http://{text}")) };
        // An `@` after the host means that a part of the password was taken for the host.
        let is_whole = |proxy: &Url| proxy.path() == "/" && proxy.query().or(proxy.fragment()).is_none();
        match proxy {
            Ok(proxy) if matches!(proxy.scheme(), "http" | "https") && is_whole(&proxy) => Ok(Some(proxy)),
            _ => Err(format!("{name} is not like http://HOST:PORT or http://USER:PASSWORD@HOST:PORT, percent-encoded")),
        }
    }
}

/// Whether an entry of `NO_PROXY` covers a host and port.
fn covers(entry: &str, host: &str, port: u16) -> bool {
    let ip = host.parse::<IpAddr>().ok();
    let address = |text: &str| text.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    if let Some((network, bits)) = entry.split_once('/') {
        let network = address(network).zip(bits.parse().ok()).and_then(|(start, bits)| IpNet::new(start, bits).ok());
        return network.zip(ip).is_some_and(|(network, ip)| network.contains(&ip));
    }
    let name = match entry.rsplit_once(':').filter(|_| address(entry).is_none()) {
        Some((name, only)) if only.parse() == Ok(port) => name,
        Some(_) => return false,
        None => entry,
    };
    if let Some(start) = name.strip_suffix('*') {
        return host.starts_with(start);
    }
    if ip.is_some() {
        return address(name) == ip;
    }
    let domain = name.trim_start_matches('*').trim_matches('.');
    !domain.is_empty() && host.strip_suffix(domain).is_some_and(|rest| rest.is_empty() || rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(url: &str, variables: &[(&str, &str)]) -> Result<Option<String>, String> {
        let environment = Environment::new(variables.iter().map(|it| (it.0.to_owned(), it.1.to_owned())));
        WebProxies::new(&environment).choose(&url.parse().unwrap()).map(|proxy| proxy.map(String::from))
    }

    #[test]
    fn exceptions_are_read_as_curl_and_go_read_them() {
        let hosts = [
            (
                "s3.corp.test:9000",
                "*|a, s3.corp.test|a corp.test|.corp.test|*.corp.test|.s3.corp.test|CORP.Test.|corp.test:9000|a,*",
                "orp.test|s3.corp|corp.test:80|x.s3.corp.test|10.0.0.0/0|,|.",
            ),
            ("s3.corp.test", "corp.test:443", "corp.test:80"),
            (
                "10.1.2.3",
                "10.1.2.3|10.0.0.0/8|10.1.2.3/32|0.0.0.0/0|10.1.2.3:443|10.*",
                "2.3|10.1.2.0/31|10.1.2.3/33|::/0",
            ),
            ("[fd00::1]:9000", "fd00:0::1|[fd00::1]|[fd00::1]:9000|fd00::/8", "fd00::2|[fd00::1]:1|fe00::/8"),
        ];
        for (host, direct, proxied) in hosts {
            for (lists, is_direct) in [(direct, true), (proxied, false)] {
                for (list, name) in lists.split('|').zip(["NO_PROXY", "no_proxy"].into_iter().cycle()) {
                    let proxy = chosen(&format!("https://{host}"), &[("HTTPS_PROXY", "proxy:3128"), (name, list)]);
                    assert_eq!(proxy.unwrap().is_none(), is_direct, "{host} with {list}");
                }
            }
        }
    }

    #[test]
    fn each_scheme_has_its_variable_and_loopback_is_direct() {
        let proxy = Ok(Some("http://proxy:3128/".to_owned()));
        assert_eq!(chosen("http://s3.test", &[("HTTPS_PROXY", "proxy:3128")]), Ok(None));
        assert_eq!(chosen("https://s3.test", &[("http_proxy", "proxy:3128")]), Ok(None));
        assert_eq!(chosen("http://s3.test", &[("HTTP_PROXY", "proxy:3128"), ("ALL_PROXY", "other")]), proxy);
        assert_eq!(chosen("https://s3.test", &[("ALL_PROXY", "http://proxy:3128")]), proxy);
        assert_eq!(chosen("https://s3.test", &[("ALL_PROXY", "socks5://proxy")]), Ok(None));
        for host in ["localhost:9000", "127.0.0.2", "[::1]"] {
            assert_eq!(chosen(&format!("http://{host}"), &[("http_proxy", "proxy:3128")]), Ok(None));
        }
        for wrong in ["http://me:hunter2#@proxy", "http://me:12/hunter2@proxy", "socks5://me:hunter2@proxy"] {
            let error = chosen("http://s3.test", &[("http_proxy", wrong)]).unwrap_err();
            assert!(error.starts_with("http_proxy is not") && !error.contains("hunter2"), "{error}");
        }
    }
}
