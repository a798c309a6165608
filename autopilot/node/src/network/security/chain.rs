//! Checks a certificate chain as a peer would, and finds when it expires.

use std::sync::Arc;

use autopilot_operator::internals::date_of_unix_ms;
use raft::transport::tls::crypto_provider;
use raft::transport::tls::rustls::client::verify_server_cert_signed_by_trust_anchor;
use raft::transport::tls::rustls::pki_types::{CertificateDer, UnixTime};
use raft::transport::tls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use raft::transport::tls::rustls::{self, CertificateError, RootCertStore};
use x509_parser::certificate::X509Certificate;
use x509_parser::x509::X509Version;

/// The side of a TLS connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Usage {
    Server,
    Client,
}

/// Verifies the first certificate of a non-empty chain against the trusted CAs.
pub(crate) fn verify(
    chain: &[CertificateDer<'_>],
    roots: &Arc<RootCertStore>,
    usage: Usage,
) -> Result<(), rustls::Error> {
    let provider = crypto_provider();
    let now = UnixTime::now();
    match usage {
        Usage::Server => {
            let leaf = ParsedCertificate::try_from(&chain[0])?;
            let algorithms = provider.signature_verification_algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&leaf, roots, &chain[1..], now, algorithms)
        }
        Usage::Client => {
            let verifier = WebPkiClientVerifier::builder_with_provider(Arc::clone(roots), provider).build();
            let verifier = verifier.map_err(|error| rustls::Error::General(error.to_string()))?;
            verifier.verify_client_cert(&chain[0], &chain[1..], now).map(drop)
        }
    }
}

/// Checks a server's chain for both usages. The error continues the sentence "the certificate in FILE".
pub(crate) fn check(
    chain: &[CertificateDer<'_>],
    roots: &Arc<RootCertStore>,
    ca: &str,
) -> Result<(), String> {
    let parsed = parse(chain);
    if parsed.len() < chain.len() {
        return Err("is not valid X.509; issue it again".to_owned());
    }
    let leaf = &parsed[0];
    if leaf.version() != X509Version::V3 {
        return Err("is X.509 v1, which cannot carry names; issue a v3 certificate with a subjectAltName (openssl x509 -req -extfile FILE)".to_owned());
    }
    if leaf.is_ca() {
        return Err(match parsed.iter().all(|certificate| certificate.is_ca()) {
            true => "is a CA certificate; issue a separate one for this server, with CA:FALSE".to_owned(),
            false => {
                "chain is in the wrong order; put the server's certificate first, then the intermediate CAs"
                    .to_owned()
            }
        });
    }
    if let Ok(Some(usage)) = leaf.extended_key_usage()
        && !(usage.value.server_auth && usage.value.client_auth)
    {
        return Err(
            "lacks a key usage that peers require; issue it with extendedKeyUsage = serverAuth, clientAuth"
                .to_owned(),
        );
    }
    let verified = verify(chain, roots, Usage::Server).and_then(|()| verify(chain, roots, Usage::Client));
    verified.map_err(|error| match error {
        rustls::Error::InvalidCertificate(CertificateError::ExpiredContext { not_after, .. }) => {
            format!("expired on {}; create a new one, for example with: autopilot tls init", date(not_after.as_secs()))
        }
        rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext { not_before, .. }) => {
            format!("is not valid before {}; check this machine's clock", date(not_before.as_secs()))
        }
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer) => format!(
            "is not signed by a CA in {ca}; add its CA to that file, or append the missing intermediate CA to the \
             certificate"
        ),
        rustls::Error::InvalidCertificate(
            CertificateError::UnsupportedSignatureAlgorithmContext { .. }
            | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. },
        ) => "has an unsupported signature, such as one with SHA-1 or by a P-521 key; sign it with a P-256, P-384, Ed25519 or RSA key and SHA-256 or SHA-384".to_owned(),
        error => format!("cannot be used: {error}"),
    })
}

/// Returns the earliest expiry on the path from the leaf to its CA, in seconds since 1970. Uses the longest-lived
/// certificate of each issuer and ignores unrelated CAs in the bundle.
pub(crate) fn expiry(chain: &[CertificateDer<'_>], bundle: &[CertificateDer<'_>]) -> u64 {
    // Names alone are ambiguous while a CA is replaced by one of the same name.
    let is_trust_anchor = |ca: &&CertificateDer<'_>| {
        let mut roots = RootCertStore::empty();
        roots.add((*ca).clone()).is_ok() && verify(chain, &Arc::new(roots), Usage::Server).is_ok()
    };
    let cas: Vec<_> = bundle.iter().filter(is_trust_anchor).cloned().collect();
    let (chain, cas) = (parse(chain), parse(&cas));
    let not_after =
        |it: &X509Certificate<'_>| u64::try_from(it.validity().not_after.timestamp()).unwrap_or(0);
    let Some(mut current) = chain.first() else { return 0 };
    let mut earliest = not_after(current);
    for _ in &chain {
        let issued = |it: &&X509Certificate<'_>| it.subject().as_raw() == current.issuer().as_raw();
        if let Some(ca) = cas.iter().filter(issued).map(not_after).max() {
            return earliest.min(ca);
        }
        let Some(issuer) = chain[1..].iter().filter(issued).max_by_key(|it| not_after(it)) else { break };
        current = issuer;
        earliest = earliest.min(not_after(issuer));
    }
    earliest
}

/// Parses certificates, skipping malformed ones.
pub(crate) fn parse<'a>(certificates: &'a [CertificateDer<'_>]) -> Vec<X509Certificate<'a>> {
    let parsed = certificates.iter().filter_map(|der| x509_parser::parse_x509_certificate(der).ok());
    parsed.map(|(_, certificate)| certificate).collect()
}

/// Formats seconds since 1970.
pub(crate) fn date(seconds: u64) -> String {
    date_of_unix_ms(seconds.saturating_mul(1000)).unwrap_or_else(|| "an invalid date".to_owned())
}
