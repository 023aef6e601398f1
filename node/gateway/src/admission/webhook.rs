//! Checks the signatures of services such as GitHub, which have no API key.

use std::sync::LazyLock;

use data_encoding::{BASE64_NOPAD, Encoding, HEXLOWER_PERMISSIVE};
use http::HeaderMap;
use muster_api::ErrorCode;
use muster_core::functions::{Scheme, Webhook};
use muster_core::ids::AccountName;
use muster_core::units::{Millis, Timestamp};
use ring::hmac;

use crate::deps::ControlPlane;
use crate::error::{ErrorKind, InvocationError};

/// The largest body. It is held in memory before its sender is verified.
pub(crate) const BODY_MAX_BYTES: u64 = 6 << 20;
/// How old a signature may be, and how far in the future, as the services recommend. So a recorded request cannot be
/// sent again later.
const TOLERANCE: Millis = Millis::from_secs(300);
/// Secrets that are valid at the same time. Each costs a hash of the body.
const SECRETS_MAX: usize = 4;
const STANDARD_PREFIX: &str = "whsec_";

/// A request that a service must have signed.
#[derive(Clone, Debug)]
pub(crate) struct SignatureCheck {
    /// The owner of the function and of the secret.
    pub(crate) owner: AccountName,
    pub(crate) webhook: Webhook,
}

/// Why a request is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
enum SignatureError {
    #[error("the function needs an API key or a signature in the header `{0}`")]
    Missing(&'static str),
    #[error("the header `{0}` is malformed")]
    Malformed(&'static str),
    #[error("the signature's timestamp is more than 5 minutes in the past or future")]
    Time,
    #[error("the signature does not match: check that the sender has the same secret as the function")]
    Mismatch,
}

/// What a request says about its signature.
#[derive(Debug, PartialEq, Eq)]
struct SignatureHeaders {
    /// Comes before the body in what was signed.
    prefix: String,
    /// One of them must match.
    signatures: Vec<Vec<u8>>,
}

impl SignatureCheck {
    /// Refuses a request whose headers show already that its signature is not valid. Its body then does not have to be
    /// read.
    pub(crate) fn check_headers(
        &self,
        control: &dyn ControlPlane,
        headers: &HeaderMap,
    ) -> Result<(), InvocationError> {
        signed(self.webhook.scheme, headers, control.now()).map(drop).map_err(refused)
    }

    pub(crate) async fn verify(
        &self,
        control: &dyn ControlPlane,
        headers: &HeaderMap,
        body: &[u8],
    ) -> Result<(), InvocationError> {
        let signed = signed(self.webhook.scheme, headers, control.now()).map_err(refused)?;
        if self.matches(control, &signed, body).await? {
            return Ok(());
        }
        // The secret may have been set through another node a moment ago.
        control.refresh().await;
        if self.matches(control, &signed, body).await? {
            Ok(())
        } else {
            Err(refused(SignatureError::Mismatch))
        }
    }

    async fn matches(
        &self,
        control: &dyn ControlPlane,
        signed: &SignatureHeaders,
        body: &[u8],
    ) -> Result<bool, InvocationError> {
        let SignatureCheck { owner, webhook } = self;
        let value = control.secret(owner, &webhook.secret).await.map_err(|why| {
            tracing::warn!(%owner, why, "the signature of a webhook cannot be checked");
            let detail =
                "the signature cannot be checked, because this node cannot read the function's secret";
            InvocationError::not_started(ErrorKind::NoCapacity, detail).retry_after(1)
        })?;
        Ok(keys(webhook.scheme, &value).iter().any(|key| signed.matches(key, body)))
    }
}

fn refused(error: SignatureError) -> InvocationError {
    InvocationError::not_started(ErrorKind::Unauthenticated, error.to_string())
        .with_code(ErrorCode::InvalidSignature)
}

/// The error for a request with neither a key nor a signature.
pub(crate) fn unsigned(scheme: Scheme) -> InvocationError {
    refused(SignatureError::Missing(signature_header(scheme)))
}

/// Whether a request has a signature, valid or not.
pub(crate) fn is_signed(scheme: Scheme, headers: &HeaderMap) -> bool {
    headers.contains_key(signature_header(scheme))
}

fn signature_header(scheme: Scheme) -> &'static str {
    match scheme {
        Scheme::GitHub => "x-hub-signature-256",
        Scheme::Stripe => "stripe-signature",
        Scheme::Slack => "x-slack-signature",
        Scheme::Standard => "webhook-signature",
    }
}

/// Reads the headers of a scheme.
fn signed(scheme: Scheme, headers: &HeaderMap, now: Timestamp) -> Result<SignatureHeaders, SignatureError> {
    let get = |name: &'static str| {
        let value = headers.get(name).ok_or(SignatureError::Missing(name))?;
        value.to_str().map_err(|_| SignatureError::Malformed(name))
    };
    let name = signature_header(scheme);
    let header = get(name)?;
    let hexadecimal = |text: &str| HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok();
    let (time, prefix, signatures): (_, _, Vec<Vec<u8>>) = match scheme {
        Scheme::GitHub => {
            (None, String::new(), header.strip_prefix("sha256=").and_then(hexadecimal).into_iter().collect())
        }
        Scheme::Stripe => {
            let fields = || header.split(',').filter_map(|field| field.trim().split_once('='));
            let time = fields().find(|(name, _)| *name == "t").map(|(_, time)| time);
            let time = time.ok_or(SignatureError::Malformed(name))?;
            let signatures = fields().filter(|(name, _)| *name == "v1");
            (Some(time), format!("{time}."), signatures.filter_map(|(_, text)| hexadecimal(text)).collect())
        }
        Scheme::Slack => {
            let time = get("x-slack-request-timestamp")?;
            let signature = header.strip_prefix("v0=").and_then(hexadecimal);
            (Some(time), format!("v0:{time}:"), signature.into_iter().collect())
        }
        Scheme::Standard => {
            let id = get("webhook-id")?;
            let time = get("webhook-timestamp")?;
            // With a dot, a part of an old body could pose as the time.
            if id.contains('.') {
                return Err(SignatureError::Malformed("webhook-id"));
            }
            let signatures = header.split(' ').filter_map(|signature| signature.strip_prefix("v1,"));
            let signatures = signatures.filter_map(|text| base64(text.as_bytes()));
            (Some(time), format!("{id}.{time}."), signatures.collect())
        }
    };
    if signatures.is_empty() {
        return Err(SignatureError::Malformed(name));
    }
    if let Some(time) = time {
        let seconds: u64 = time.parse().map_err(|_| SignatureError::Malformed(name))?;
        if now.0.abs_diff(seconds.saturating_mul(1000)) > TOLERANCE.0 {
            return Err(SignatureError::Time);
        }
    }
    Ok(SignatureHeaders { prefix, signatures })
}

/// The keys in the value of a secret, one on each line. So a sender can change its secret while the old one is still
/// valid.
fn keys(scheme: Scheme, value: &[u8]) -> Vec<hmac::Key> {
    let lines = value.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).filter(|line| !line.is_empty());
    let key = |line: &[u8]| {
        let decoded = match scheme {
            Scheme::Standard => base64(line.strip_prefix(STANDARD_PREFIX.as_bytes()).unwrap_or(line))?,
            Scheme::GitHub | Scheme::Stripe | Scheme::Slack => line.to_vec(),
        };
        (!decoded.is_empty()).then(|| hmac::Key::new(hmac::HMAC_SHA256, &decoded))
    };
    lines.take(SECRETS_MAX).filter_map(key).collect()
}

/// Decodes as the libraries of Standard Webhooks do: the padding is optional, and the unused bits of the last digit may be set.
fn base64(text: &[u8]) -> Option<Vec<u8>> {
    static LENIENT: LazyLock<Encoding> = LazyLock::new(|| {
        let mut rules = BASE64_NOPAD.specification();
        rules.check_trailing_bits = false;
        rules.ignore.push('=');
        rules.encoding().expect("`=` is no digit")
    });
    LENIENT.decode(text).ok()
}

impl SignatureHeaders {
    fn matches(&self, key: &hmac::Key, body: &[u8]) -> bool {
        let mut context = hmac::Context::with_key(key);
        context.update(self.prefix.as_bytes());
        context.update(body);
        // Hashes are compared in constant time.
        let hash = |bytes: &[u8]| bytes.try_into().ok().map(blake3::Hash::from_bytes);
        let expected = hash(context.sign().as_ref());
        self.signatures.iter().any(|signature| hash(signature).is_some_and(|found| Some(found) == expected))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const STANDARD_KEY: &str = "whsec_MfKQ9r8GKYqrTwjUPD8ILPZIo2LaLjSw";
    const STANDARD: [(&str, &str); 3] = [
        ("webhook-id", "msg_p5jXN8AQM9LWM0D4loKWxJek"),
        ("webhook-timestamp", "1614265330"),
        ("webhook-signature", "v1a,AAAA v1,AAAA v1,q6KMVIJHk4Gs770FfR5f591Ftx7uVJSGl5wHV1ri978="),
    ];

    fn check(
        scheme: Scheme,
        secret: &str,
        headers: &[(&'static str, &str)],
        body: &str,
        now_s: u64,
    ) -> Result<(), SignatureError> {
        let headers = headers.iter().map(|(name, value)| ((*name).parse().unwrap(), value.parse().unwrap()));
        let signed = signed(scheme, &headers.into_iter().collect::<HeaderMap>(), Timestamp(now_s * 1000))?;
        let mut keys = keys(scheme, secret.as_bytes()).into_iter();
        keys.any(|key| signed.matches(&key, body.as_bytes())).then_some(()).ok_or(SignatureError::Mismatch)
    }

    #[test]
    fn the_padding_of_base64_is_optional() {
        for text in ["bmV3IQ==", "bmV3IQ=", "bmV3IQ", "bmV3IR"] {
            assert_eq!(base64(text.as_bytes()).as_deref(), Some(&b"new!"[..]), "{text}");
        }
        assert_eq!((base64(b"bmV3I"), base64(b"bm!3")), (None, None));
    }

    /// Part of an old body would pose as the time.
    #[test]
    fn an_id_with_a_dot_is_refused() {
        let headers = [("webhook-id", "msg_1.1614265330.{"), STANDARD[1], STANDARD[2]];
        let checked = check(Scheme::Standard, STANDARD_KEY, &headers, "{}", 1_614_265_330);
        assert_eq!(checked, Err(SignatureError::Malformed("webhook-id")));
    }

    /// The values of GitHub and Slack are in their documentation. The others are from the Python packages `stripe` and
    /// `standardwebhooks`.
    #[test]
    fn requests_of_real_services_are_accepted_and_changed_ones_refused() {
        let slack = "token=xyzz0WbapA4vBCDEFasx0q6G&team_id=T1DC2JH3J&team_domain=testteamnow&channel_id=G8PSS9T3V&\
                     channel_name=foobar&user_id=U2CERLKJA&user_name=roadrunner&command=%2Fwebhook-collect&text=&\
                     response_url=https%3A%2F%2Fhooks.slack.com%2Fcommands%2FT1DC2JH3J%2F397700885554%2F96rGlfmibIGlgcZRs\
                     kXaIFfN&trigger_id=398738663015.47445629121.803a0bc887a14d10d2c447fce8b6703c";
        let stripe =
            "t=1614265330,v1=00,v1=db3b6658c903ae6ff08ff22c30341a882da5b4f7c8cf5cc245daf619d7007f07,v0=6f";
        type Headers<'a> = &'a [(&'static str, &'a str)];
        let rows: [(Scheme, &str, Headers<'_>, &str, u64); 4] = [
            (
                Scheme::GitHub,
                "It's a Secret to Everybody",
                &[(
                    "x-hub-signature-256",
                    "sha256=757107ea0eb2509fc211221cce984b8a37570b6d7586c22c46f4379c8b043e17",
                )],
                "Hello, World!",
                1,
            ),
            (
                Scheme::Slack,
                "8f742231b10e8888abcd99yyyzzz85a5",
                &[
                    ("x-slack-request-timestamp", "1531420618"),
                    (
                        "x-slack-signature",
                        "v0=a2114d57b48eac39b9ad189dd8316235a7b4a8d21a10bd27519666489c69b503",
                    ),
                ],
                slack,
                1_531_420_618,
            ),
            (
                Scheme::Stripe,
                "whsec_test_secret",
                &[("stripe-signature", stripe)],
                r#"{"id": "evt_1"}"#,
                1_614_265_330,
            ),
            (Scheme::Standard, STANDARD_KEY, &STANDARD, r#"{"test": 2432232314}"#, 1_614_265_330),
        ];
        for (scheme, secret, headers, body, now) in rows {
            assert_eq!(check(scheme, secret, headers, body, now), Ok(()), "{scheme:?}");
            let rotated = format!("\nwhsec_bmV3\n{secret}\n");
            assert_eq!(check(scheme, &rotated, headers, body, now), Ok(()), "{scheme:?} with two secrets");
            for (secret, body) in [("whsec_bmV3", body), ("", body), ("\n", body), (secret, &body[1..])] {
                assert_eq!(
                    check(scheme, secret, headers, body, now),
                    Err(SignatureError::Mismatch),
                    "{scheme:?}"
                );
            }
            for missing in 0..headers.len() {
                let mut headers = headers.to_vec();
                let (name, _) = headers.remove(missing);
                assert_eq!(check(scheme, secret, &headers, body, now), Err(SignatureError::Missing(name)));
            }
            for (late, ok) in [(300, true), (301, scheme == Scheme::GitHub)] {
                for now in [now + late, now.saturating_sub(late)] {
                    assert_eq!(check(scheme, secret, headers, body, now).is_ok(), ok, "{scheme:?} at {now}");
                }
            }
        }
    }

    #[test]
    fn malformed_signatures_are_refused() {
        for (scheme, name, value) in [
            (Scheme::GitHub, "x-hub-signature-256", "757107ea"),
            (Scheme::GitHub, "x-hub-signature-256", "sha256=x"),
            (Scheme::Stripe, "stripe-signature", "v1=00"),
            (Scheme::Stripe, "stripe-signature", "t=1,v0=00"),
            (Scheme::Stripe, "stripe-signature", "t=-1,v1=00"),
        ] {
            assert_eq!(
                check(scheme, "a", &[(name, value)], "", 1),
                Err(SignatureError::Malformed(name)),
                "{value}"
            );
        }
        let [id, time, _] = STANDARD;
        let signature = ("webhook-signature", "v1a,AAAA");
        let refused = check(Scheme::Standard, STANDARD_KEY, &[id, time, signature], "", 1_614_265_330);
        assert_eq!(refused, Err(SignatureError::Malformed("webhook-signature")));
    }
}
