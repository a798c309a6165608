//! The HTTP client for one member. Requests are never load-balanced or redirected, so the responder is known.
//! They are retried only after etcd has rejected them for a missing or invalid token.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use ureq::tls::TlsConfig;

use crate::error::{CallError, OptionsError};
use crate::options::Options;
use crate::wire::{KeyValue, Range, base64};

/// The timeout for a request that goes through etcd's log.
pub(crate) const WRITE_TIMEOUT: Duration = Duration::from_secs(3);
/// After this many timeouts in a row, a member counts as hung for that kind of request.
const HUNG_AFTER_TIMEOUTS: u32 = 3;
/// How long the result of a scrape is reused. Scrapes are expensive, and members may be polled many times a second.
const SCRAPE_TTL: Duration = Duration::from_secs(1);

type Scrape = Result<String, CallError>;

/// What the clients of all members share.
pub(crate) struct Shared {
    pub(crate) options: Options,
    tls: TlsConfig,
    /// Shared by all members, because a learner does not issue tokens.
    token: Mutex<Option<String>>,
}

impl Shared {
    pub(crate) fn new(options: Options) -> Result<Arc<Self>, OptionsError> {
        options.credentials()?;
        Ok(Arc::new(Self { tls: options.tls()?, options, token: Mutex::default() }))
    }

    pub(crate) fn token(&self) -> Option<String> {
        self.token.lock().clone()
    }
}

/// The client of one URL. Clones share their connections.
#[derive(Clone)]
pub(crate) struct MemberClient {
    pub(crate) url: String,
    agent: ureq::Agent,
    shared: Arc<Shared>,
    /// Consecutive timeouts, by path.
    timeouts: Arc<Mutex<BTreeMap<&'static str, u32>>>,
    last_scrape: Arc<Mutex<Option<(Instant, Scrape)>>>,
}

impl MemberClient {
    pub(crate) fn new(url: String, shared: &Arc<Shared>) -> Self {
        let config = ureq::Agent::config_builder().http_status_as_error(false).max_redirects(0).proxy(None);
        let agent = config.tls_config(shared.tls.clone()).build().into();
        Self { url, agent, shared: Arc::clone(shared), timeouts: Arc::default(), last_scrape: Arc::default() }
    }

    /// A read-only request. A hung member is awaited only briefly, or the delay would make the others look slow.
    /// The request continues in the background, and a response restores the full timeout.
    pub(crate) async fn query<T: DeserializeOwned>(
        &self,
        path: &'static str,
        body: Value,
    ) -> Result<T, CallError> {
        let timeout = self.shared.options.timeout;
        let call = self.call(path, body, timeout);
        let hung = self.timeouts.lock().get(path).is_some_and(|count| *count >= HUNG_AFTER_TIMEOUTS);
        if hung {
            tokio::time::timeout(timeout / 8, call).await.unwrap_or(Err(CallError::Timeout))
        } else {
            call.await
        }
    }

    /// A mutating request. It continues if the future is dropped.
    pub(crate) async fn write<T: DeserializeOwned>(
        &self,
        path: &'static str,
        body: Value,
    ) -> Result<T, CallError> {
        self.call(path, body, WRITE_TIMEOUT).await
    }

    /// Reads a key once a quorum has confirmed that this member is up to date.
    pub(crate) async fn get(&self, key: &str) -> Result<Option<KeyValue>, CallError> {
        Ok(self.query::<Range>("kv/range", json!({ "key": base64(key) })).await?.kvs.pop())
    }

    /// The member's Prometheus metrics.
    pub(crate) async fn metrics(&self) -> Scrape {
        let recent = self.last_scrape.lock().clone().filter(|(at, _)| at.elapsed() < SCRAPE_TTL);
        if let Some((_, scrape)) = recent {
            return scrape;
        }
        let scrape = self.scrape().await;
        *self.last_scrape.lock() = Some((Instant::now(), scrape.clone()));
        scrape
    }

    async fn scrape(&self) -> Scrape {
        let request = self.agent.get(format!("{}/metrics", self.url));
        let request = request.config().timeout_global(Some(self.shared.options.timeout)).build();
        blocking(move || match request.call()? {
            mut response if response.status().is_success() => Ok(response.body_mut().read_to_string()?),
            response => Err(CallError::Etcd(response.status().to_string())),
        })
        .await
    }

    /// Logs in again in the background. The old token stays if that fails, since a login needs a quorum.
    pub(crate) fn renew_token(&self) {
        if self.shared.options.user.is_some() {
            let this = self.clone();
            tokio::task::spawn_blocking(move || this.log_in());
        }
    }

    async fn call<T: DeserializeOwned>(
        &self,
        path: &'static str,
        body: Value,
        timeout: Duration,
    ) -> Result<T, CallError> {
        let this = self.clone();
        let response = blocking(move || {
            let token = this.shared.token();
            let response = this.post(path, &body, token.as_deref(), timeout);
            if matches!(response, Err(CallError::Timeout)) {
                *this.timeouts.lock().entry(path).or_default() += 1;
            } else {
                this.timeouts.lock().remove(path);
            }
            match response {
                Err(error) if error.needs_login() && this.shared.options.user.is_some() => {
                    this.shared.token.lock().take_if(|cached| Some(&*cached) == token.as_ref());
                    this.post(path, &body, Some(&this.log_in()?), timeout)
                }
                response => response,
            }
        });
        serde_json::from_value(response.await?)
            .map_err(|error| CallError::NoResponse(format!("not a valid etcd response: {error}")))
    }

    fn log_in(&self) -> Result<String, CallError> {
        let credentials = self.shared.options.credentials();
        let (name, password) =
            credentials.map_err(|error| CallError::Login(error.to_string()))?.unwrap_or_default();
        let response = self.post(
            "auth/authenticate",
            &json!({ "name": name, "password": password }),
            None,
            WRITE_TIMEOUT,
        );
        // The name may have been given as `NAME:PASSWORD`.
        let name = name.split(':').next().unwrap_or_default();
        let response =
            response.map_err(|error| CallError::Login(format!("cannot log in as {name}: {error}")))?;
        let token = response["token"].as_str().unwrap_or_default().to_owned();
        *self.shared.token.lock() = Some(token.clone());
        Ok(token)
    }

    fn post(
        &self,
        path: &str,
        body: &Value,
        token: Option<&str>,
        timeout: Duration,
    ) -> Result<Value, CallError> {
        let mut request = self.agent.post(format!("{}/v3/{path}", self.url));
        if let Some(token) = token {
            request = request.header("authorization", token);
        }
        let mut response = request.config().timeout_global(Some(timeout)).build().send_json(body)?;
        let status = response.status();
        let text = response.body_mut().read_to_string()?;
        // A streaming response has one line per message, and its errors are nested one level deeper.
        let json = serde_json::Deserializer::from_str(&text).into_iter().next().and_then(Result::ok);
        let json: Value = json.unwrap_or_default();
        match json["message"].as_str().or_else(|| json["error"]["message"].as_str()) {
            Some(message) => Err(CallError::Etcd(message.to_owned())),
            None if status.is_success() => Ok(json),
            None if status == 404 => Err(CallError::NotSent(
                "etcd's JSON gateway was not found; is this a client URL, and is enable-grpc-gateway on?"
                    .to_owned(),
            )),
            None => Err(CallError::Etcd(format!("{status}: {:.200}", text.trim()))),
        }
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, CallError> + Send + 'static,
) -> Result<T, CallError> {
    tokio::task::spawn_blocking(work).await.map_err(|error| CallError::NoResponse(error.to_string()))?
}

impl From<ureq::Error> for CallError {
    fn from(error: ureq::Error) -> Self {
        match error {
            ureq::Error::Io(error) if error.kind() == ErrorKind::ConnectionRefused => {
                Self::NotSent("connection refused".to_owned())
            }
            ureq::Error::Io(error)
                if matches!(
                    error.kind(),
                    ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset | ErrorKind::BrokenPipe
                ) =>
            {
                Self::NotHttp(error.to_string())
            }
            ureq::Error::Protocol(error) => Self::NotHttp(error.to_string()),
            ureq::Error::Io(error) => Self::NoResponse(error.to_string()),
            ureq::Error::Timeout(_) => Self::Timeout,
            error => Self::NoResponse(error.to_string()),
        }
    }
}
