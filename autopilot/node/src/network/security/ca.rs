//! Creates a CA and issues certificates, for `autopilot tls init`.

use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use raft::transport::tls::{read_ca_certificates, read_certificates, read_key};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PublicKeyData, SanType, date_time_ymd,
};
use ring::digest::{SHA256, digest};

use super::certificates::{LOCALHOST, SERVER_NAME};
use super::chain::{self, Usage};

/// File names of the CA certificate and key.
const CA_FILES: [&str; 2] = ["ca.pem", "ca-key.pem"];
/// CA validity: longer than any certificate it signs.
const CA_VALIDITY_DAYS: u32 = 10 * 365;
/// Backdating for clock skew, since a certificate is used as soon as it is issued.
const BACKDATING: Duration = Duration::from_secs(24 * 3600);

/// The subject of a certificate, parsed from `ID` or `ID=ADDRESS,ADDRESS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Subject {
    /// The server id, or the name of a client.
    pub id: String,
    /// IP addresses and host names for clients, in addition to localhost.
    addresses: Vec<String>,
}

impl FromStr for Subject {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (id, addresses) = text.split_once('=').unwrap_or((text, ""));
        let usable = |c: char| c.is_ascii_graphic() && !"/\\,'\"".contains(c);
        if id.is_empty() || id.starts_with(['.', '-']) || !id.chars().all(usable) {
            return Err(format!(
                "{id:?} is not valid as a file name and server id; use letters, digits, dots and hyphens"
            ));
        }
        if ["ca", "ca-key", LOCALHOST, SERVER_NAME].contains(&id) {
            return Err(format!("{id:?} is reserved; choose another server id"));
        }
        let addresses = addresses.split(',').filter(|address| !address.is_empty());
        Ok(Self { id: id.to_owned(), addresses: addresses.map(str::to_owned).collect() })
    }
}

/// An error issuing certificates. Files already written are kept, and the next attempt uses them.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
#[allow(missing_docs, reason = "the messages explain the fields")]
pub enum MakeError {
    /// An output file exists. Nothing was written.
    #[error("{} already exists and is not overwritten; move it away, or use another name", .0.display())]
    Exists(PathBuf),
    /// An incomplete CA: one of its certificate and key is present (`there`), and the other is `missing`.
    #[error(
        "{} exists but {} is missing; a CA needs both: restore the missing file, or choose another --dir",
        .there.display(), .missing.display()
    )]
    HalfAnAuthority { there: PathBuf, missing: PathBuf },
    /// The existing CA cannot sign. Nothing was written.
    #[error("cannot sign with the CA in {}: {problem}", .path.display())]
    UnusableCa { path: PathBuf, problem: String },
    #[error("{}: {cause}", .path.display())]
    File { path: PathBuf, cause: io::Error },
    #[error("{what}: {cause}")]
    Certificate { what: String, cause: rcgen::Error },
}

/// The files that [`make`] wrote or used.
#[derive(Debug)]
#[non_exhaustive]
pub struct IssuedFiles {
    /// The CA certificate.
    pub authority: PathBuf,
    /// The CA private key.
    pub authority_key: PathBuf,
    /// Whether the CA existed before.
    pub known: bool,
    /// The certificate and key of each server, then of each client.
    pub files: Vec<[PathBuf; 2]>,
}

/// Writes a certificate for each server and client, and a CA unless `dir` has one.
///
/// # Errors
/// See [`MakeError`].
pub fn make(
    dir: &Path,
    servers: &[Subject],
    clients: &[Subject],
    days: u32,
) -> Result<IssuedFiles, MakeError> {
    let names = |subject: &Subject| ["", "-key"].map(|what| dir.join(format!("{}{what}.pem", subject.id)));
    let files: Vec<_> = servers.iter().chain(clients).map(names).collect();
    if let Some(existing) = files.iter().flatten().find(|path| path.exists()) {
        return Err(MakeError::Exists(existing.clone()));
    }
    std::fs::create_dir_all(dir).map_err(|cause| MakeError::File { path: dir.to_owned(), cause })?;
    let [authority, authority_key] = CA_FILES.map(|name| dir.join(name));
    let ca_exists = authority.exists();
    let issuer = if ca_exists || authority_key.exists() {
        load_ca(&authority, &authority_key)?
    } else {
        create_ca(&authority, &authority_key)?
    };
    let servers = servers.iter().map(|server| (server, server_params(server)));
    let clients = clients.iter().map(|client| (client, Ok(client_params(client))));
    let unusable = |problem: String| MakeError::UnusableCa { path: authority.clone(), problem };
    let roots = Arc::new(read_ca_certificates(&authority).map_err(|error| unusable(error.to_string()))?);
    let mut issued = Vec::new();
    for (subject, params) in servers.chain(clients) {
        let certificate_error = |cause| MakeError::Certificate { what: subject.id.clone(), cause };
        let mut params = params.map_err(certificate_error)?;
        let key = KeyPair::generate().map_err(certificate_error)?;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        set_validity(&mut params, days);
        let signed = params.signed_by(&key, &issuer).map_err(certificate_error)?;
        chain::verify(std::slice::from_ref(signed.der()), &roots, Usage::Client).map_err(|error| {
            unusable(format!(
                "its certificate for {} would be rejected ({error}); use the CA's own tool",
                subject.id
            ))
        })?;
        issued.push((signed, key));
    }
    for ((signed, key), [certificate, key_file]) in issued.iter().zip(&files) {
        write(key_file, &key.serialize_pem())?;
        write(certificate, &signed.pem())?;
    }
    Ok(IssuedFiles { authority, authority_key, known: ca_exists, files })
}

fn create_ca(certificate: &Path, key_file: &Path) -> Result<Issuer<'static, KeyPair>, MakeError> {
    let certificate_error = |cause| MakeError::Certificate { what: certificate.display().to_string(), cause };
    let key = KeyPair::generate().map_err(certificate_error)?;
    let params = ca_params(&key);
    let self_signed = params.self_signed(&key).map_err(certificate_error)?;
    write(key_file, &key.serialize_pem())?;
    write(certificate, &self_signed.pem())?;
    Ok(Issuer::new(params, key))
}

fn load_ca(certificate: &Path, key_file: &Path) -> Result<Issuer<'static, KeyPair>, MakeError> {
    for (present, missing) in [(certificate, key_file), (key_file, certificate)] {
        if !missing.exists() {
            return Err(MakeError::HalfAnAuthority {
                there: present.to_owned(),
                missing: missing.to_owned(),
            });
        }
    }
    let unusable = |problem: String| MakeError::UnusableCa { path: certificate.to_owned(), problem };
    let key = read_key(key_file).map_err(|error| unusable(error.to_string()))?;
    let key = KeyPair::try_from(&key).map_err(|_| {
        let file = key_file.display();
        unusable(format!(
            "the key is not in PKCS #8 format; convert it with: openssl pkey -in {file} -out pkcs8.pem"
        ))
    })?;
    // During a rotation the file holds several CAs.
    let bundle = read_certificates(certificate).map_err(|error| unusable(error.to_string()))?;
    let mut usable = Err(format!("{} is not the key of any certificate in it", key_file.display()));
    for der in &bundle {
        let Some(ca) = chain::parse(std::slice::from_ref(der)).pop() else { continue };
        if *ca.public_key().subject_public_key.data != *key.der_bytes() {
            continue;
        }
        let signs = ca.key_usage().ok().flatten().is_none_or(|usage| usage.value.key_cert_sign());
        usable = match (ca.is_ca() && signs, ca.validity().is_valid()) {
            (true, true) => {
                return Issuer::from_ca_cert_der(der, key).map_err(|error| unusable(error.to_string()));
            }
            (false, _) => {
                Err("it lacks CA:TRUE or the key usage keyCertSign; choose another --dir".to_owned())
            }
            (_, false) => Err("it has expired or is not valid yet; choose another --dir".to_owned()),
        };
    }
    usable.map_err(unusable)
}

fn params_with_name(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params
}

/// Different keys get different names, so that two CAs can share a file during a rotation.
fn ca_params(key: &KeyPair) -> CertificateParams {
    let key_id = digest(&SHA256, key.der_bytes());
    let key_id = hex::encode(&key_id.as_ref()[..4]);
    let mut params = params_with_name(&format!("autopilot authority {key_id}"));
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    params.use_authority_key_identifier_extension = true;
    set_validity(&mut params, CA_VALIDITY_DAYS);
    params
}

fn client_params(client: &Subject) -> CertificateParams {
    let mut params = params_with_name(&client.id);
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
}

fn server_params(server: &Subject) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params_with_name(&server.id);
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    params.subject_alt_names = vec![
        SanType::URI(format!("raft:{}", server.id).as_str().try_into()?),
        SanType::DnsName(SERVER_NAME.try_into()?),
        SanType::DnsName(LOCALHOST.try_into()?),
        SanType::IpAddress(IpAddr::from([127, 0, 0, 1])),
        SanType::IpAddress(IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])),
    ];
    for name in std::iter::once(&server.id).chain(&server.addresses) {
        params.subject_alt_names.push(match name.parse() {
            Ok(address) => SanType::IpAddress(address),
            Err(_) => SanType::DnsName(name.as_str().try_into()?),
        });
    }
    Ok(params)
}

fn set_validity(params: &mut CertificateParams, days: u32) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let start = date_time_ymd(1970, 1, 1) + now;
    params.not_before = start - BACKDATING;
    params.not_after = start + Duration::from_secs(u64::from(days) * 24 * 3600);
}

/// Writes a new file that only its owner can read.
///
/// # Errors
/// The file exists or cannot be written.
pub fn write(path: &Path, text: &str) -> Result<(), MakeError> {
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o600);
    let written = options.open(path).and_then(|mut file| {
        file.write_all(text.as_bytes())?;
        file.sync_all()
    });
    written.map_err(|cause| match cause.kind() {
        io::ErrorKind::AlreadyExists => MakeError::Exists(path.to_owned()),
        _ => MakeError::File { path: path.to_owned(), cause },
    })
}
