//! Certificates, made anew for each test.

use std::fs;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use raft::transport::tls::rustls::pki_types::pem::PemObject;
use raft::transport::tls::rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use raft::transport::tls::rustls::{ClientConfig, RootCertStore};
use raft::transport::tls::{MutualTls, TlsLayer};
use raft::transport::{TcpLayer, TcpOptions, TcpTransport};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateRevocationListParams, DnType, ExtendedKeyUsagePurpose,
    IsCa, Issuer, KeyIdMethod, KeyPair, RevokedCertParams, SanType, SerialNumber, date_time_ymd,
};
use tempfile::TempDir;

static AUTHORITIES: AtomicUsize = AtomicUsize::new(0);

/// Signs certificates; its own and theirs lie in a folder.
pub(crate) struct Authority {
    issuer: Issuer<'static, KeyPair>,
    folder: TempDir,
}

/// The files of one server.
#[derive(Clone)]
pub(crate) struct Files {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) authority: PathBuf,
}

impl Files {
    pub(crate) fn load(&self) -> MutualTls {
        MutualTls::from_pem_files(&self.certificate, &self.key, &self.authority).expect("they were just made")
    }

    /// A transport on a free port.
    pub(crate) async fn transport(&self, options: TcpOptions) -> TcpTransport {
        TcpTransport::over(self.layer("127.0.0.1:0").await, options).expect("no wildcard")
    }

    pub(crate) async fn layer(&self, address: &str) -> TlsLayer {
        let MutualTls { server, client } = self.load();
        TlsLayer::new(TcpLayer::bind(address).await.expect("the port is free"), server, client)
    }

    pub(crate) fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(&self.authority).expect("readable") {
            roots.add(certificate.expect("a certificate")).expect("an authority");
        }
        roots
    }

    /// What a client has who trusts the authority and shows no certificate.
    pub(crate) fn without_certificate(&self) -> Arc<ClientConfig> {
        let config = ClientConfig::builder_with_provider(raft::transport::tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .expect("versions of the provider");
        Arc::new(config.with_root_certificates(self.roots()).with_no_client_auth())
    }
}

impl Authority {
    pub(crate) fn new() -> Self {
        let key = KeyPair::generate().expect("a key");
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // Of two that have the same name it would be a signature that is wrong.
        let number = AUTHORITIES.fetch_add(1, Ordering::Relaxed);
        params.distinguished_name.push(DnType::CommonName, format!("authority {number}"));
        let folder = tempfile::tempdir().expect("a temporary folder");
        let own = params.self_signed(&key).expect("signed");
        fs::write(folder.path().join("ca.pem"), own.pem()).expect("written");
        Self { issuer: Issuer::new(params, key), folder }
    }

    /// A certificate with these names, IP addresses among them.
    pub(crate) fn issue(&self, names: &[&str]) -> Files {
        self.issue_with(names, |_| {})
    }

    /// One with a URI beside the names.
    pub(crate) fn issue_uri(&self, names: &[&str], uri: &str) -> Files {
        let uri = SanType::URI(uri.try_into().expect("ASCII"));
        self.issue_with(names, |params| params.subject_alt_names.push(uri))
    }

    /// One with which nobody can be a server.
    pub(crate) fn issue_to_client(&self, names: &[&str]) -> Files {
        self.issue_with(names, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        })
    }

    /// One that the authority takes back, and the list that says so.
    pub(crate) fn issue_revoked(&self, names: &[&str]) -> (Files, CertificateRevocationListDer<'static>) {
        let serial = SerialNumber::from(vec![7]);
        let files = self.issue_with(names, |params| params.serial_number = Some(serial.clone()));
        let revoked = RevokedCertParams {
            serial_number: serial,
            revocation_time: date_time_ymd(2020, 1, 1),
            reason_code: None,
            invalidity_date: None,
        };
        let list = CertificateRevocationListParams {
            this_update: date_time_ymd(2020, 1, 1),
            next_update: date_time_ymd(4000, 1, 1),
            crl_number: SerialNumber::from(vec![1]),
            issuing_distribution_point: None,
            revoked_certs: vec![revoked],
            key_identifier_method: KeyIdMethod::Sha256,
        };
        (files, list.signed_by(&self.issuer).expect("signed").into())
    }

    /// One that was valid for a year, long ago.
    pub(crate) fn issue_expired(&self, names: &[&str]) -> Files {
        self.issue_with(names, |params| {
            params.not_before = date_time_ymd(2001, 1, 1);
            params.not_after = date_time_ymd(2002, 1, 1);
        })
    }

    fn issue_with(&self, names: &[&str], change: impl FnOnce(&mut CertificateParams)) -> Files {
        let key = KeyPair::generate().expect("a key");
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).expect("names");
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        change(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        let number = fs::read_dir(self.folder.path()).expect("the folder").count();
        let file = |what: &str| self.folder.path().join(format!("{what}-{number}.pem"));
        let files = Files {
            certificate: file("certificate"),
            key: file("key"),
            authority: self.folder.path().join("ca.pem"),
        };
        fs::write(&files.certificate, certificate.pem()).expect("written");
        fs::write(&files.key, key.serialize_pem()).expect("written");
        files
    }
}

/// The host of a bound address under a name that resolves to it.
pub(crate) fn by_name(bound: SocketAddr) -> String {
    format!("localhost:{}", bound.port())
}
