//! The servers of NATS, and the credentials for them.

use crate::network::tls::TlsCertificates;
use crate::options::{self, OptionReader, invalid, percent_decoded, refused};
use eddyline_formats::to_base64_url;
use eddyline_types::Result;
use reqwest::Url;
use ring::signature::{Ed25519KeyPair, KeyPair};
use serde_json::{Value, json};
use std::time::Duration;

const BASE32: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// Gives a user's public key its first letter, U.
const USER_PREFIX: u8 = 20 << 3;

pub(super) struct NatsLogin {
    pub servers: Vec<Url>,
    pub certificates: TlsCertificates,
    pub timeout: Duration,
    /// The subjects of JetStream's API, and of replies, begin with these.
    pub api_prefix: String,
    pub inbox_prefix: String,
    /// Members of CONNECT.
    credentials: Value,
    key: Option<Ed25519KeyPair>,
}

/// Converts between groups of 5 and of 8 bits, and drops what is left over.
fn regroup(groups: &[u8], from: u32, to: u32) -> Vec<u8> {
    let bits = Vec::from_iter(
        groups.iter().flat_map(|group| (0..from).rev().map(move |bit| group >> bit & 1)),
    );
    bits.chunks_exact(to as usize)
        .map(|group| group.iter().fold(0, |value, bit| value << 1 | bit))
        .collect()
}

/// CRC-16/XMODEM.
fn checksum(bytes: &[u8]) -> [u8; 2] {
    let shift = |crc: u16, _| (crc << 1) ^ if crc & 0x8000 == 0 { 0 } else { 0x1021 };
    bytes
        .iter()
        .fold(0, |crc, byte| (0..8).fold(crc ^ (u16::from(*byte) << 8), shift))
        .to_le_bytes()
}

fn key_of_seed(seed: &str) -> Option<Ed25519KeyPair> {
    let digits = seed
        .bytes()
        .map(|letter| Some(BASE32.iter().position(|known| *known == letter)? as u8))
        .collect::<Option<Vec<_>>>()?;
    let bytes = regroup(&digits, 5, 8);
    let (prefixed, _) = bytes
        .split_last_chunk()
        .filter(|(rest, crc)| seed.starts_with("SU") && checksum(rest) == **crc)?;
    Ed25519KeyPair::from_seed_unchecked(prefixed.get(2..)?).ok()
}

fn public_key(key: &Ed25519KeyPair) -> String {
    let mut bytes = [&[USER_PREFIX], key.public_key().as_ref()].concat();
    bytes.extend(checksum(&bytes));
    regroup(&bytes, 8, 5).into_iter().map(|digit| char::from(BASE32[usize::from(digit)])).collect()
}

impl NatsLogin {
    pub fn parse(options: &mut OptionReader<'_>) -> Result<Self> {
        let url = |url: String| {
            options::url(
                "server_url",
                &if url.contains("://") { url } else { format!("nats://{url}") },
                &["nats", "tls"],
            )
        };
        let servers =
            options::url_list(options.required("server_url", "URLs such as 'nats://host:4222'")?);
        let names =
            [("user", "username"), ("pass", "password"), ("auth_token", "token"), ("jwt", "jwt")];
        let credentials = Value::from_iter(
            names.into_iter().filter_map(|(member, option)| Some((member, options.text(option)?))),
        );
        let key = |seed: &str| {
            key_of_seed(seed.trim())
                .ok_or_else(|| invalid("nkey", seed, "a user's seed, which starts with SU"))
        };
        let modes = [
            ("plain", &[][..]),
            ("user_and_password", &["username", "password"]),
            ("credential", &["nkey"]),
        ];
        for name in options.choice("connect_mode", &modes)?.unwrap_or_default() {
            options.required(name, "it for this connect_mode")?;
        }
        if options.text("password").is_some() != options.text("username").is_some() {
            return Err(refused("options \"username\" and \"password\" must be given together"));
        }
        let inbox_prefix = options.text("inbox_prefix").unwrap_or("_INBOX");
        if !super::is_subject(inbox_prefix, false) {
            return Err(invalid("inbox_prefix", inbox_prefix, "a subject without wildcards"));
        }
        let domain = super::name_option(options, "jetstream.domain")?;
        Ok(NatsLogin {
            api_prefix: domain.map_or("$JS.API".to_owned(), |domain| format!("$JS.{domain}.API")),
            inbox_prefix: inbox_prefix.to_owned(),
            servers: servers.into_iter().map(url).collect::<Result<_>>()?,
            certificates: TlsCertificates::parse(options)?,
            timeout: options.timeout("timeout", 10)?,
            key: options.text("nkey").map(key).transpose()?,
            credentials,
        })
    }

    /// The argument of CONNECT, for a server's nonce.
    pub fn connect_options(&self, server: &Url, nonce: &str) -> Value {
        let mut all = json!({ "verbose": false, "pedantic": false, "headers": true, "no_responders": true, "protocol": 1, "name": "eddyline", "lang": "rust" });
        match (percent_decoded(server.username()), server.password()) {
            (user, Some(password)) => {
                (all["user"], all["pass"]) = (user.into(), percent_decoded(password).into())
            }
            (token, None) if !token.is_empty() => all["auth_token"] = token.into(),
            _ => {}
        }
        self.credentials
            .as_object()
            .into_iter()
            .flatten()
            .for_each(|(name, value)| all[name] = value.clone());
        if let Some(key) = &self.key {
            all["sig"] = to_base64_url(key.sign(nonce.as_bytes()).as_ref()).into();
            if all["jwt"].is_null() {
                all["nkey"] = public_key(key).into();
            }
        }
        all
    }
}
