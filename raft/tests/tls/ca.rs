//! A certificate authority that issues fresh certificates for each test.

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

static NEXT_CA_NUMBER: AtomicUsize = AtomicUsize::new(0);

/// Signs certificates, and stores them with its own in a temporary directory.
pub(crate) struct TestCa {
    issuer: Issuer<'static, KeyPair>,
    dir: TempDir,
}

/// The PEM files of one server.
#[derive(Clone)]
pub(crate) struct CertFiles {
    pub(crate) certificate: PathBuf,
    pub(crate) key: PathBuf,
    pub(crate) ca: PathBuf,
}

impl CertFiles {
    pub(crate) fn load(&self) -> MutualTls {
        MutualTls::from_pem_files(&self.certificate, &self.key, &self.ca).unwrap()
    }

    /// A transport on a free port.
    pub(crate) async fn transport(&self, options: TcpOptions) -> TcpTransport {
        TcpTransport::over(self.layer("127.0.0.1:0").await, options).unwrap()
    }

    pub(crate) async fn layer(&self, address: &str) -> TlsLayer {
        let MutualTls { server, client } = self.load();
        TlsLayer::new(TcpLayer::bind(address).await.unwrap(), server, client)
    }

    pub(crate) fn roots(&self) -> RootCertStore {
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(&self.ca).unwrap() {
            roots.add(certificate.unwrap()).unwrap();
        }
        roots
    }

    /// A client configuration that trusts the CA and presents no certificate.
    pub(crate) fn without_certificate(&self) -> Arc<ClientConfig> {
        let config = ClientConfig::builder_with_provider(raft::transport::tls::crypto_provider())
            .with_safe_default_protocol_versions()
            .unwrap();
        Arc::new(config.with_root_certificates(self.roots()).with_no_client_auth())
    }
}

impl TestCa {
    pub(crate) fn new() -> Self {
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        // Unique names, so that a foreign certificate fails with an unknown issuer instead of a bad signature.
        let number = NEXT_CA_NUMBER.fetch_add(1, Ordering::Relaxed);
        params.distinguished_name.push(DnType::CommonName, format!("authority {number}"));
        let dir = tempfile::tempdir().unwrap();
        let ca_certificate = params.self_signed(&key).unwrap();
        fs::write(dir.path().join("ca.pem"), ca_certificate.pem()).unwrap();
        Self { issuer: Issuer::new(params, key), dir }
    }

    /// Issues a certificate for these DNS names and IP addresses.
    pub(crate) fn issue(&self, names: &[&str]) -> CertFiles {
        self.issue_with(names, |_| {})
    }

    /// Issues a certificate with an additional URI name.
    pub(crate) fn issue_uri(&self, names: &[&str], uri: &str) -> CertFiles {
        let uri = SanType::URI(uri.try_into().unwrap());
        self.issue_with(names, |params| params.subject_alt_names.push(uri))
    }

    /// Issues a certificate that is valid only for client authentication.
    pub(crate) fn issue_client_only(&self, names: &[&str]) -> CertFiles {
        self.issue_with(names, |params| {
            params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        })
    }

    /// Issues a revoked certificate, and the revocation list that contains it.
    pub(crate) fn issue_revoked(&self, names: &[&str]) -> (CertFiles, CertificateRevocationListDer<'static>) {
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
        (files, list.signed_by(&self.issuer).unwrap().into())
    }

    /// Issues a certificate that expired long ago.
    pub(crate) fn issue_expired(&self, names: &[&str]) -> CertFiles {
        self.issue_with(names, |params| {
            params.not_before = date_time_ymd(2001, 1, 1);
            params.not_after = date_time_ymd(2002, 1, 1);
        })
    }

    fn issue_with(&self, names: &[&str], customize: impl FnOnce(&mut CertificateParams)) -> CertFiles {
        let key = KeyPair::generate().unwrap();
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        let mut params = CertificateParams::new(names).unwrap();
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        customize(&mut params);
        let certificate = params.signed_by(&key, &self.issuer).unwrap();
        let number = fs::read_dir(self.dir.path()).unwrap().count();
        let file = |what: &str| self.dir.path().join(format!("{what}-{number}.pem"));
        let files = CertFiles {
            certificate: file("certificate"),
            key: file("key"),
            ca: self.dir.path().join("ca.pem"),
        };
        fs::write(&files.certificate, certificate.pem()).unwrap();
        fs::write(&files.key, key.serialize_pem()).unwrap();
        files
    }
}

/// The bound address with `localhost` instead of the IP address.
pub(crate) fn localhost_address(bound: SocketAddr) -> String {
    format!("localhost:{}", bound.port())
}
