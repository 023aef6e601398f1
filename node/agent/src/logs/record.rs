//! The format in which nodes send each other output: one JSON object per line.

use std::collections::BTreeMap;

use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use muster_core::ids::{FunctionName, InstanceId, NodeId, TenantId};
use muster_core::units::Timestamp;
use muster_engine::logs::{LINE_MAX, Line, Nanos, Stream as Origin};
use serde::{Deserialize, Serialize};

/// The longest record in bytes. A byte of a line may be escaped as six.
const RECORD_MAX: usize = 8 * LINE_MAX;

/// A request for a host's output. Each change of this or of [`Record`] needs a new version in the path.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Request {
    pub function: FunctionName,
    /// When the function was created. An earlier function of the same name may have belonged to another account.
    #[serde(rename = "born")]
    pub created_at: Timestamp,
    /// Only this instance's output.
    pub instance: Option<InstanceId>,
    /// Lines later than this, in nanoseconds since 1970.
    pub after_ns: u64,
    /// For each instance, a time up to which all lines were read already. Applies if it is later than `after_ns`.
    pub seen: BTreeMap<InstanceId, u64>,
    pub follow: bool,
    /// Only this tenant's output. No node that would ignore it is in a cluster with tenants.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<TenantId>,
}

impl Request {
    pub(crate) fn wants_tenant(&self, tenant: Option<&TenantId>) -> bool {
        self.tenant.is_none() || self.tenant.as_ref() == tenant
    }

    pub(crate) fn after(&self, instance: InstanceId) -> Nanos {
        Nanos(self.seen.get(&instance).copied().unwrap_or_default().max(self.after_ns))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub at_ns: u64,
    /// None in a message about the host.
    pub instance: Option<InstanceId>,
    pub stream: Source,
    pub text: String,
    /// In a copy, the host of the instance.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Source {
    Stdout,
    Stderr,
    Muster,
}

impl Source {
    pub fn name(self) -> &'static str {
        match self {
            Source::Stdout => "stdout",
            Source::Stderr => "stderr",
            Source::Muster => "muster",
        }
    }
}

impl Record {
    pub fn of(instance: InstanceId, line: &Line) -> Self {
        let stream = match line.stream {
            Origin::Stdout => Source::Stdout,
            Origin::Stderr => Source::Stderr,
            Origin::Muster => Source::Muster,
        };
        let text = String::from_utf8_lossy(&line.text).into_owned();
        Record { at_ns: line.at.0, instance: Some(instance), stream, text, host: None }
    }

    pub(super) fn into_line(self) -> Line {
        let stream = match self.stream {
            Source::Stdout => Origin::Stdout,
            Source::Stderr => Origin::Stderr,
            Source::Muster => Origin::Muster,
        };
        Line { at: Nanos(self.at_ns), stream, text: self.text.into_bytes() }
    }

    /// A message from Muster about the output of an instance or of a host.
    pub fn message(instance: Option<InstanceId>, text: String) -> Self {
        Record { at_ns: Nanos::now().0, instance, stream: Source::Muster, text, host: None }
    }

    pub fn encode(&self) -> Bytes {
        line_of(self)
    }
}

/// A value as a line of JSON.
pub fn line_of<T: Serialize>(value: &T) -> Bytes {
    let mut text = serde_json::to_vec(value).expect("a record is plain data");
    text.push(b'\n');
    text.into()
}

/// Parses the records that a host sends. Ends after the first error.
pub(crate) fn decode<E>(
    chunks: impl Stream<Item = Result<Bytes, E>> + Send + Unpin + 'static,
) -> BoxStream<'static, Result<Record, String>>
where
    E: std::fmt::Display + Send + 'static,
{
    stream::unfold(Some((chunks, BytesMut::new())), |state| async move {
        let (mut chunks, mut text) = state?;
        loop {
            if let Some(end) = text.iter().position(|byte| *byte == b'\n') {
                let line = text.split_to(end + 1);
                return Some(match serde_json::from_slice(&line) {
                    Ok(record) => (Ok(record), Some((chunks, text))),
                    Err(error) => (Err(format!("it sent an invalid record: {error}")), None),
                });
            }
            if text.len() > RECORD_MAX {
                return Some((Err("it sent a record that is too long".to_owned()), None));
            }
            match chunks.next().await {
                Some(Ok(chunk)) => text.extend_from_slice(&chunk),
                Some(Err(error)) => {
                    return Some((Err(format!("the connection was interrupted: {error}")), None));
                }
                None => return None,
            }
        }
    })
    .boxed()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_between_nodes() {
        let instance = InstanceId(0xab);
        let line = Line { at: Nanos(5), stream: Origin::Stderr, text: b"caf\xc3\xa9 \xff".to_vec() };
        let record = Record::of(instance, &line);
        let golden = "{\"at_ns\":5,\"instance\":171,\"stream\":\"stderr\",\"text\":\"café \u{fffd}\"}\n";
        assert_eq!(record.encode(), golden);
        let request = Request {
            function: FunctionName::new("alpha").unwrap(),
            created_at: Timestamp(7),
            instance: None,
            after_ns: 3,
            seen: BTreeMap::from([(instance, 9)]),
            follow: true,
            tenant: None,
        };
        let golden =
            r#"{"function":"alpha","born":7,"instance":null,"after_ns":3,"seen":{"171":9},"follow":true}"#;
        assert_eq!(serde_json::to_string(&request).unwrap(), golden);
        assert_eq!(serde_json::from_str::<Request>(golden).unwrap(), request);
        assert_eq!((request.after(instance), request.after(InstanceId(1))), (Nanos(9), Nanos(3)));
    }

    #[tokio::test]
    async fn records_are_parsed_from_chunks_of_any_size() {
        let one =
            Record { at_ns: 1, instance: None, stream: Source::Muster, text: "a\nb".into(), host: None };
        let bytes = [one.encode(), one.encode()].concat();
        for cut in 0..bytes.len() {
            let chunks =
                [&bytes[..cut], &bytes[cut..]].map(|chunk| Ok::<_, String>(Bytes::copy_from_slice(chunk)));
            let records: Vec<_> = decode(stream::iter(chunks)).collect().await;
            assert_eq!(records, [Ok(one.clone()), Ok(one.clone())]);
        }
        for (chunks, problem) in [
            (vec![Ok(Bytes::from("{}\n"))], "invalid record"),
            (vec![Ok(one.encode()), Err("reset".to_owned())], "interrupted: reset"),
            (vec![Ok(Bytes::from(vec![b'x'; RECORD_MAX + 1]))], "too long"),
        ] {
            let records: Vec<_> = decode(stream::iter(chunks)).collect().await;
            assert!(records.last().unwrap().as_ref().unwrap_err().contains(problem), "{records:?}");
        }
    }
}
