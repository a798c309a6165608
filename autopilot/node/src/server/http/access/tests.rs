use std::net::{IpAddr, Ipv4Addr};
use std::pin::pin;

use axum::http::Method;
use futures_util::FutureExt;

use super::*;
use crate::network::headers::{INTERNAL, TOKEN};
use crate::network::security::caller::client_address;
use crate::network::security::limits::LimitsConfig;
use crate::network::security::tokens::{Permissions, Token, Tokens};

type Headers<'a> = &'a [(&'static str, &'a str)];

const PLAIN: Remote = Remote { from: IpAddr::V4(Ipv4Addr::LOCALHOST), server: false };
const CERTIFIED: Remote = Remote { server: true, ..PLAIN };
const REQUIREMENTS: [(&str, Permission); 8] = [
    ("none", Permission::None),
    ("view", Permission::View),
    ("read", Permission::Resources(|_| Ok(vec![Access::new(false, "app/a".to_owned())]))),
    (
        "write",
        Permission::Resources(|_| Ok([false, true].map(|it| Access::new(it, "app/a".to_owned())).into())),
    ),
    ("operate", Permission::Operate),
    ("everything", Permission::Everything),
    ("server", Permission::Server),
    ("either", Permission::OperateOrServer),
];

/// Each secret is the name of its token.
fn tokens() -> Tokens {
    let token = |name: &str, read: Option<&str>, write: Option<&str>, operate| {
        let [read, write] = [read, write].map(|prefix| Vec::from_iter(prefix.map(str::to_owned)));
        let permissions = Permissions { read, write, operate, server: name == "peer" };
        Token { name: name.to_owned(), hash: Secret::new(name).hash(), permissions }
    };
    let known = vec![
        token("reader", Some("app/"), None, false),
        token("writer", None, Some(""), false),
        token("operator", None, Some("other/"), true),
        token("admin", None, Some(""), true),
        token("peer", None, None, false),
    ];
    Tokens { known, ..Tokens::default() }
}

fn security(tokens: Tokens) -> Security {
    Security::new(tokens, LimitsConfig::default())
}

fn call(remote: Remote, query: &str, headers: Headers<'_>) -> Call {
    let mut call = Call::new(Method::GET, "/", query).expect("a valid query");
    call.extensions.insert(remote);
    for (name, value) in headers {
        call.headers.insert(*name, value.parse().expect("a valid header"));
    }
    call
}

fn admitted(security: &Security, mut call: Call) -> Call {
    admit(security, &mut call, Permission::View).expect("any token may view");
    call
}

#[test]
fn credentials_grant_exactly_their_permissions() {
    let (open, closed) = (security(Tokens::default()), security(tokens()));
    let cases: [(_, _, Headers<'_>, _); 15] = [
        (&open, PLAIN, &[], "none view read write operate everything server either"),
        (&open, CERTIFIED, &[(INTERNAL, "1")], "none view read write operate everything server either"),
        (&closed, PLAIN, &[], "none"),
        (&closed, PLAIN, &[(TOKEN, "guessed")], "none"),
        (&closed, PLAIN, &[(TOKEN, "reader")], "none view read"),
        (&closed, PLAIN, &[(TOKEN, "writer")], "none view read write"),
        (&closed, PLAIN, &[(TOKEN, "operator")], "none view operate either"),
        (&closed, PLAIN, &[(TOKEN, "admin")], "none view read write operate everything either"),
        (&closed, PLAIN, &[(TOKEN, "peer")], "none view"),
        (&closed, PLAIN, &[(INTERNAL, "1")], "none"),
        (&closed, PLAIN, &[(INTERNAL, "1"), (SERVER_TOKEN, "admin")], "none"),
        (&closed, PLAIN, &[(INTERNAL, "1"), (SERVER_TOKEN, "peer")], "none view server either"),
        (&closed, CERTIFIED, &[(INTERNAL, "1")], "none view server either"),
        // A forwarded request has only the permissions of its client.
        (&closed, CERTIFIED, &[], "none"),
        (&closed, PLAIN, &[(TOKEN, "reader"), (SERVER_TOKEN, "peer")], "none view read"),
    ];
    for (security, remote, headers, expected) in cases {
        let granted =
            REQUIREMENTS.iter().filter(|it| admit(security, &mut call(remote, "", headers), it.1).is_ok());
        assert_eq!(Vec::from_iter(granted.map(|it| it.0)).join(" "), expected, "{remote:?} {headers:?}");
    }
}

#[test]
fn handler_learns_the_principal_and_what_it_may_do() {
    let open = security(Tokens::default());
    let closed = security(Tokens { anonymous: Some(Permissions::default()), ..tokens() });
    let bearer = ("authorization", "bearer  operator");
    let cases: [(_, _, Headers<'_>, _); 6] = [
        (&closed, "token=reader", &[(TOKEN, "writer"), bearer], (Some("reader"), false, false)),
        (&closed, "token=", &[(TOKEN, "writer"), bearer], (Some("writer"), true, false)),
        (&closed, "", &[(TOKEN, ""), bearer], (Some("operator"), true, true)),
        (&closed, "", &[("authorization", "Basic admin")], (None, false, false)),
        (&closed, "", &[(INTERNAL, "1"), (SERVER_TOKEN, "peer")], (None, false, false)),
        (&open, "token=reader", &[], (None, true, true)),
    ];
    for (security, query, headers, expected) in cases {
        let call = admitted(security, call(PLAIN, query, headers));
        assert_eq!((call.principal.as_deref(), call.may_write, call.may_operate), expected, "{headers:?}");
    }
}

#[test]
fn only_servers_may_name_a_client_or_claim_to_be_internal() {
    for (tokens, remote, address, is_internal) in [
        (tokens(), PLAIN, "127.0.0.1", false),
        (tokens(), CERTIFIED, "192.0.2.1", true),
        (Tokens::default(), PLAIN, "192.0.2.1", false),
    ] {
        let call = call(remote, "token=reader", &[(CLIENT, "192.0.2.1"), (INTERNAL, "1")]);
        let call = admitted(&security(tokens), call);
        assert_eq!(client_address(&call).to_string(), address);
        assert_eq!(call.extensions.get::<Caller>().map(|caller| caller.is_internal), Some(is_internal));
    }
}

#[test]
fn revoking_a_token_ends_its_blocking_queries_and_refuses_new_ones() {
    for (name, headers) in
        [("reader", &[(TOKEN, "reader")][..]), ("peer", &[(INTERNAL, "1"), (SERVER_TOKEN, "peer")])]
    {
        let security = security(tokens());
        let call = Arc::new(call(PLAIN, "", headers));
        let query =
            || if_permitted(&security, Arc::clone(&call), Permission::View, |_| std::future::pending());
        let revoke = |name| {
            let mut tokens = tokens();
            tokens.known.retain(|token| token.name != name);
            security.replace_tokens(tokens)
        };
        let mut waiting = pin!(query());
        for is_change in [true, false] {
            assert!(waiting.as_mut().now_or_never().is_none());
            assert_eq!(revoke("writer"), is_change);
        }
        revoke(name);
        for result in [waiting.now_or_never(), query().now_or_never()] {
            assert!(matches!(result, Some(Err(ApiError::Forbidden(_)))), "{name}");
        }
    }
}

#[test]
fn only_servers_are_exempt_from_limits() {
    let (open, closed) = (security(Tokens::default()), security(tokens()));
    for (security, remote, header, is_exempt) in [
        (&closed, CERTIFIED, (HOPS, "1"), true),
        (&closed, PLAIN, (SERVER_TOKEN, "peer"), true),
        (&closed, PLAIN, (SERVER_TOKEN, "admin"), false),
        (&closed, PLAIN, (HOPS, "1"), false),
        (&open, PLAIN, (HOPS, "1"), true),
        (&open, PLAIN, (CLUSTER, "1"), true),
        (&open, PLAIN, (TOKEN, "peer"), false),
    ] {
        let reply = rate_limit(security, remote, &call(remote, "", &[header]).headers, true);
        let refusal = reply.as_ref().map(|reply| (reply.status.as_u16(), reply.header("connection")));
        assert_eq!(refusal, (!is_exempt).then_some((429, Some("close"))), "{header:?}");
    }
}

#[test]
fn client_over_its_rate_is_told_when_to_retry() {
    let security = Security::new(tokens(), LimitsConfig { requests_per_second: 2, connections: 0 });
    let request = || rate_limit(&security, PLAIN, &HeaderMap::new(), false);
    assert!(request().is_none());
    let reply = (0..1000).find_map(|_| request()).expect("a refusal");
    assert_eq!(
        ["retry-after", NOT_APPLIED, "connection"].map(|name| reply.header(name)),
        [Some("1"), Some("1"), None]
    );
}
