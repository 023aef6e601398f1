//! Why a request fails, and whether it is repeated.

use std::thread::sleep;
use std::time::Duration;

use backon::BlockingRetryable;

/// The pauses between the attempts of a request.
const PAUSES_MS: [u64; 5] = [100, 400, 1_500, 3_000, 5_000];

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("an S3 URL must be `s3://BUCKET/KEY`, and no part of its key may be empty, `.` or `..`")]
    Url,
    #[error("{name} {fault}")]
    Variable { name: &'static str, fault: String },
    #[error("the connection to {endpoint} has failed: {why}")]
    Connection { endpoint: String, why: String },
    #[error("S3 responded with {status} {code}{explanation}")]
    Refused { status: u16, code: String, explanation: String },
    #[error("the response of S3 {0}")]
    Response(&'static str),
    #[error("the object needs more than the 10,000 parts that S3 allows")]
    TooLarge,
}

impl Error {
    fn is_transient(&self) -> bool {
        match self {
            Error::Connection { .. } => true,
            // S3 can fail after it has sent the status 200.
            Error::Refused { status, code, .. } => {
                matches!(status, 200 | 408 | 429 | 500..) || code == "RequestTimeout"
            }
            _ => false,
        }
    }
}

pub(crate) fn retry<T>(attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let pauses = PAUSES_MS.into_iter().map(Duration::from_millis);
    attempt.retry(pauses).sleep(sleep).when(Error::is_transient).call()
}

/// What to do about an error code of S3.
pub(crate) fn remedy(code: &str) -> Option<&'static str> {
    Some(match code {
        "InvalidAccessKeyId" => "check AWS_ACCESS_KEY_ID",
        "SignatureDoesNotMatch" => "check AWS_SECRET_ACCESS_KEY",
        "ExpiredToken" | "InvalidToken" => "check AWS_SESSION_TOKEN",
        "AccessDenied" => "the key must be allowed to list, put and get objects, and to delete old backups",
        "NoSuchBucket" => "create the bucket, or check its name and AWS_ENDPOINT_URL",
        "PermanentRedirect" | "AuthorizationQueryParametersError" | "AuthorizationHeaderMalformed" => {
            "check AWS_REGION"
        }
        _ => return None,
    })
}
