//! The server side of SCRAM-SHA-256 (RFC 5802 and 7677). The client proves that it knows the
//! password, and the server that it knows the verifier; neither is sent. A verifier alone is not
//! enough to log in.

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use eddyline_types::{Error, Result, SqlState};
use ring::rand::{SecureRandom, SystemRandom};
use ring::{digest, hmac, pbkdf2};
use std::fmt::{Display, Formatter};
use std::num::NonZeroU32;
use subtle::ConstantTimeEq;

/// The mechanism's name.
pub const MECHANISM: &str = "SCRAM-SHA-256";
/// The mechanism with channel binding, which stops a man in the middle from relaying the login.
const MECHANISM_PLUS: &str = "SCRAM-SHA-256-PLUS";
/// The channel binding type: a hash of the server's certificate.
const END_POINT: &str = "p=tls-server-end-point";
const KEY_BYTES: usize = 32;
const SALT_BYTES: usize = 16;
const NONCE_BYTES: usize = 18;
/// As Postgres' `scram_iterations`.
const ITERATIONS: NonZeroU32 = NonZeroU32::new(4096).expect("it is not zero");

/// The salted keys that are stored in place of a password.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScramVerifier {
    iterations: NonZeroU32,
    salt: Vec<u8>,
    stored_key: [u8; KEY_BYTES],
    server_key: [u8; KEY_BYTES],
}

pub fn random<const N: usize>() -> Result<[u8; N]> {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .map_err(|_| Error::internal("reading random numbers failed"))?;
    Ok(bytes)
}

fn sign(key: &[u8], text: &[u8]) -> [u8; KEY_BYTES] {
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text);
    tag.as_ref().try_into().expect("SHA-256 has 32 bytes")
}

fn hash(bytes: &[u8]) -> [u8; KEY_BYTES] {
    digest::digest(&digest::SHA256, bytes).as_ref().try_into().expect("SHA-256 has 32 bytes")
}

impl ScramVerifier {
    /// Derives a verifier with a random salt.
    pub fn of(password: &str) -> Result<Self> {
        Ok(Self::with(password, random::<SALT_BYTES>()?.to_vec(), ITERATIONS))
    }

    fn with(password: &str, salt: Vec<u8>, iterations: NonZeroU32) -> Self {
        // As in Postgres, what cannot be normalised is taken as it is.
        let normal = stringprep::saslprep(password).unwrap_or(password.into());
        let mut salted = [0; KEY_BYTES];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            iterations,
            &salt,
            normal.as_bytes(),
            &mut salted,
        );
        let stored_key = hash(&sign(&salted, b"Client Key"));
        ScramVerifier { iterations, salt, stored_key, server_key: sign(&salted, b"Server Key") }
    }

    /// A deterministic mock for an unknown user. It looks real to a client and matches no password.
    pub fn mock(user: &str, secret: &[u8]) -> Self {
        let salt = sign(secret, user.as_bytes())[..SALT_BYTES].to_vec();
        ScramVerifier {
            iterations: ITERATIONS,
            salt,
            stored_key: [0; KEY_BYTES],
            server_key: [0; KEY_BYTES],
        }
    }

    /// Parses PostgreSQL's format; `None` for other text, such as a plain password.
    pub fn parse(text: &str) -> Option<Self> {
        let (head, keys) = text.strip_prefix(MECHANISM)?.strip_prefix('$')?.split_once('$')?;
        let (iterations, salt) = head.split_once(':')?;
        let (stored, server) = keys.split_once(':')?;
        let key = |text: &str| BASE64.decode(text).ok()?.try_into().ok();
        Some(ScramVerifier {
            iterations: iterations.parse().ok()?,
            salt: BASE64.decode(salt).ok()?,
            stored_key: key(stored)?,
            server_key: key(server)?,
        })
    }

    /// Whether the password matches.
    pub fn fits(&self, password: &str) -> bool {
        let of_password = Self::with(password, self.salt.clone(), self.iterations);
        of_password.stored_key.ct_eq(&self.stored_key).into()
    }
}

impl Display for ScramVerifier {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        let [salt, stored, server] =
            [&self.salt[..], &self.stored_key, &self.server_key].map(|bytes| BASE64.encode(bytes));
        write!(f, "{MECHANISM}${}:{salt}${stored}:{server}", self.iterations)
    }
}

/// One attempt to log in.
pub struct ScramExchange {
    verifier: ScramVerifier,
    nonce: String,
    /// Channel binding data, if the connection uses TLS.
    end_point: Option<Vec<u8>>,
    /// Whether the client chose channel binding.
    is_bound: bool,
    /// The GS2 header followed by the channel binding data.
    binding: Vec<u8>,
    first_bare: String,
    server_first: String,
}

fn malformed(what: &str) -> Error {
    Error::user(SqlState::PROTOCOL_VIOLATION, "malformed SCRAM message")
        .with_detail(what.to_owned())
}

fn text(message: &[u8]) -> Result<&str> {
    std::str::from_utf8(message).map_err(|_| malformed("It is not UTF-8."))
}

impl ScramExchange {
    /// Starts an exchange with a random nonce.
    pub fn new(verifier: ScramVerifier) -> Result<Self> {
        Ok(Self::with_nonce(verifier, BASE64.encode(random::<NONCE_BYTES>()?)))
    }

    fn with_nonce(verifier: ScramVerifier, nonce: String) -> Self {
        let (first_bare, server_first) = (String::new(), String::new());
        ScramExchange {
            verifier,
            nonce,
            end_point: None,
            is_bound: false,
            binding: Vec::new(),
            first_bare,
            server_first,
        }
    }

    /// Offers channel binding with this certificate hash.
    pub fn over(self, end_point: Option<Vec<u8>>) -> Self {
        ScramExchange { end_point, ..self }
    }

    /// Names of mechanisms, the best one first.
    pub fn mechanisms(&self) -> &'static [&'static str] {
        if self.end_point.is_some() { &[MECHANISM_PLUS, MECHANISM] } else { &[MECHANISM] }
    }

    /// Accepts the mechanism that the client selected.
    pub fn choose(&mut self, mechanism: &str) -> Result<()> {
        if !self.mechanisms().contains(&mechanism) {
            return Err(Error::user(
                SqlState::PROTOCOL_VIOLATION,
                "client selected an invalid SASL authentication mechanism",
            ));
        }
        self.is_bound = mechanism == MECHANISM_PLUS;
        Ok(())
    }

    /// Answers the client's first message.
    pub fn first(&mut self, message: &[u8]) -> Result<String> {
        let message = text(message)?;
        let mut parts = message.splitn(3, ',');
        let (Some(binding), Some(authorization), Some(bare)) =
            (parts.next(), parts.next(), parts.next())
        else {
            return Err(malformed("It has no header."));
        };
        let bound_to = match (binding, self.is_bound, &self.end_point) {
            ("n", false, _) | ("y", false, None) => &[][..],
            // A downgrade: the client supports channel binding but did not see our offer.
            ("y", false, Some(_)) => {
                return Err(malformed(
                    "The client supports channel binding but did not receive the server's offer.",
                ));
            }
            (END_POINT, true, Some(end_point)) => end_point,
            _ => return Err(malformed("The channel binding is not the one that was chosen.")),
        };
        self.binding = [format!("{binding},,").as_bytes(), bound_to].concat();
        if !authorization.is_empty() {
            return Err(Error::unsupported(
                "client uses authorization identity, but it is not supported",
            ));
        }
        // The user name comes from the startup message; this one is ignored.
        let nonce = bare
            .strip_prefix("n=")
            .and_then(|rest| rest.split_once(",r="))
            .map(|(_, rest)| rest.split(',').next().unwrap_or(rest));
        let nonce = nonce
            .filter(|n| !n.is_empty() && n.bytes().all(|b| b.is_ascii_graphic()))
            .ok_or_else(|| malformed("It has no nonce."))?;
        self.nonce = format!("{nonce}{}", self.nonce);
        self.first_bare = bare.to_owned();
        self.server_first = format!(
            "r={},s={},i={}",
            self.nonce,
            BASE64.encode(&self.verifier.salt),
            self.verifier.iterations
        );
        Ok(self.server_first.clone())
    }

    /// Verifies the client's proof and returns the server's; `None` for a wrong password.
    pub fn last(&self, message: &[u8]) -> Result<Option<String>> {
        let message = text(message)?;
        let (unproved, proof) =
            message.rsplit_once(",p=").ok_or_else(|| malformed("It has no proof."))?;
        let proof: [u8; KEY_BYTES] = BASE64
            .decode(proof)
            .ok()
            .and_then(|p| p.try_into().ok())
            .ok_or_else(|| malformed("The proof has a wrong length."))?;
        let expected = format!("c={},r={}", BASE64.encode(&self.binding), self.nonce);
        if self.nonce.is_empty() || unproved != expected {
            return Err(malformed("It belongs to another exchange."));
        }
        let signed = format!("{},{},{unproved}", self.first_bare, self.server_first);
        let signature = sign(&self.verifier.stored_key, signed.as_bytes());
        let mut client_key = proof;
        client_key.iter_mut().zip(signature).for_each(|(byte, mask)| *byte ^= mask);
        if !bool::from(hash(&client_key).ct_eq(&self.verifier.stored_key)) {
            return Ok(None);
        }
        Ok(Some(format!("v={}", BASE64.encode(sign(&self.verifier.server_key, signed.as_bytes())))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The example of RFC 7677.
    fn example() -> ScramExchange {
        let salt = BASE64.decode("W22ZaJ0SNY7soEsUEjb6gQ==").expect("base64");
        let verifier = ScramVerifier::with("pencil", salt, ITERATIONS);
        ScramExchange::with_nonce(verifier, "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0".into())
    }

    const FIRST: &[u8] = b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    #[test]
    fn the_example_of_the_standard() {
        let mut exchange = example();
        let answer = exchange.first(FIRST).expect("well-formed");
        assert_eq!(
            answer,
            "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096"
        );
        let answer = exchange.last(LAST.as_bytes()).expect("well-formed");
        assert_eq!(answer.as_deref(), Some("v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="));
    }

    #[test]
    fn other_proofs_nonces_and_headers_are_refused() {
        let mut exchange = example();
        assert!(exchange.last(LAST.as_bytes()).is_err(), "a proof without a first message");
        exchange.first(FIRST).expect("well-formed");
        let wrong_proof = LAST.replace("p=dH", "p=dI");
        assert_eq!(exchange.last(wrong_proof.as_bytes()).expect("well-formed"), None);
        // A replay has a different nonce; a downgrade has a different channel binding flag.
        for wrong in [
            LAST.replace("$k0,p", "$k1,p"),
            LAST.replace("biws", "eSws"),
            LAST.replace(",p=", ",x=1,p="),
            "p=".into(),
            String::new(),
        ] {
            assert!(exchange.last(wrong.as_bytes()).is_err(), "{wrong}");
        }
        for wrong in [
            "",
            "n",
            "n,,",
            "n,,n=user",
            "n,,n=,r=",
            "p=tls-unique,,n=,r=abc",
            "n,a=other,n=,r=abc",
            "n,,m=x,n=,r=abc",
        ] {
            assert!(example().first(wrong.as_bytes()).is_err(), "{wrong}");
        }
    }

    /// What a client that knows the password answers.
    fn proof(exchange: &ScramExchange, binding: &[u8]) -> String {
        let mut salted = [0; KEY_BYTES];
        pbkdf2::derive(
            pbkdf2::PBKDF2_HMAC_SHA256,
            ITERATIONS,
            &exchange.verifier.salt,
            b"pencil",
            &mut salted,
        );
        let key = sign(&salted, b"Client Key");
        let unproved = format!("c={},r={}", BASE64.encode(binding), exchange.nonce);
        let signature = sign(
            &hash(&key),
            format!("{},{},{unproved}", exchange.first_bare, exchange.server_first).as_bytes(),
        );
        let proof: Vec<u8> = key.iter().zip(signature).map(|(byte, mask)| byte ^ mask).collect();
        format!("{unproved},p={}", BASE64.encode(proof))
    }

    #[test]
    fn a_login_is_bound_to_its_channel() {
        let with = |mechanism: &str, first: &str| {
            let mut exchange = example().over(Some(b"hash".to_vec()));
            exchange.choose(mechanism)?;
            exchange.first(first.as_bytes()).map(|_| exchange)
        };
        let bound = "p=tls-server-end-point,,n=,r=abc";
        let exchange = with(MECHANISM_PLUS, bound).expect("offered");
        let right = proof(&exchange, b"p=tls-server-end-point,,hash");
        assert!(exchange.last(right.as_bytes()).expect("well-formed").is_some());
        // Relayed by a man in the middle with a different certificate.
        assert!(
            exchange.last(proof(&exchange, b"p=tls-server-end-point,,other").as_bytes()).is_err()
        );
        assert!(with(MECHANISM, "n,,n=,r=abc").is_ok(), "clients need not");
        assert!(with(MECHANISM, "y,,n=,r=abc").is_err(), "the offer was taken out");
        assert!(
            with(MECHANISM, bound).is_err()
                && with(MECHANISM_PLUS, "n,,n=,r=abc").is_err()
                && with("PLAIN", "").is_err()
        );
        assert!(
            example().choose(MECHANISM_PLUS).is_err(),
            "without TLS there is nothing to bind to"
        );
    }

    #[test]
    fn verifiers_are_those_of_postgres() {
        let text = "SCRAM-SHA-256$4096:W22ZaJ0SNY7soEsUEjb6gQ==$WG5d8oPm3OtcPnkdi4Uo7BkeZkBFzpcXkuLmtbsT4qY=:wfPLwcE6nTWhTAmQ7tl2KeoiWGPlZqQxSrmfPwDl2dU=";
        let verifier = ScramVerifier::parse(text).expect("a verifier");
        assert_eq!(verifier.to_string(), text);
        assert_eq!(verifier, example().verifier);
        assert!(verifier.fits("pencil") && !verifier.fits("Pencil") && !verifier.fits(""));
        let other = ScramVerifier::of("pencil").expect("random numbers");
        assert!(other.fits("pencil") && other != verifier, "each has a salt of its own");
        for wrong in ["pencil", "SCRAM-SHA-256$", "SCRAM-SHA-256$0:AA==$AA==:AA=="] {
            assert_eq!(ScramVerifier::parse(wrong), None, "{wrong}");
        }
        assert!(
            !ScramVerifier::mock("x", b"s").fits("")
                && ScramVerifier::mock("x", b"s") == ScramVerifier::mock("x", b"s")
        );
    }
}
