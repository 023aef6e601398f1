//! The little of a DNS message that matters here. Responses of name servers are passed on unread.

use std::net::IpAddr;

use hickory_proto::op::{Header, Message, MessageType, Metadata, OpCode, Query as Question, ResponseCode};
use hickory_proto::rr::{DNSClass, Name, RData, Record, RecordType};
use hickory_proto::serialize::binary::BinDecodable;

/// What every client accepts.
const RESPONSE_MAX_BYTES: usize = 512;

#[derive(Debug)]
pub(super) struct Query {
    metadata: Metadata,
    question: Question,
    /// In lower case, without the final dot.
    pub(super) name: String,
}

impl Query {
    pub(super) fn parse(message: &[u8]) -> Option<Query> {
        let Message { metadata, queries, .. } = Message::from_vec(message).ok()?;
        let [question] = <[Question; 1]>::try_from(queries).ok()?;
        let name = question.name.to_ascii().trim_end_matches('.').to_ascii_lowercase();
        (metadata.message_type == MessageType::Query).then_some(Query { metadata, question, name })
    }

    pub(super) fn is_lookup(&self) -> bool {
        self.metadata.op_code == OpCode::Query
            && self.question.query_class == DNSClass::IN
            && !matches!(self.question.query_type, RecordType::AXFR | RecordType::IXFR)
    }

    pub(super) fn asks_for_address(&self) -> bool {
        self.question.query_type.is_ip_addr()
    }

    /// With those of `addresses` that it asks for, as far as they fit. Clients do not cache them.
    pub(super) fn response(&self, code: ResponseCode, addresses: &[IpAddr]) -> Option<Vec<u8>> {
        let mut response = Message::error_msg(self.metadata.id, self.metadata.op_code, code);
        response.metadata.recursion_desired = self.metadata.recursion_desired;
        response.metadata.recursion_available = true;
        response.add_query(self.question.clone());
        let records = addresses
            .iter()
            .map(|address| Record::from_rdata(self.question.name.clone(), 0, RData::from(*address)));
        response.add_answers(records.filter(|record| record.record_type() == self.question.query_type));
        while response.to_vec().ok()?.len() > RESPONSE_MAX_BYTES {
            response.answers.pop()?;
        }
        response.to_vec().ok()
    }
}

/// A query for the IPv4 addresses of a name. Empty if the name is invalid.
pub(super) fn query(name: &str) -> Vec<u8> {
    let Ok(name) = Name::from_ascii(name) else { return Vec::new() };
    let mut query = Message::query();
    query.metadata.recursion_desired = true;
    query.add_query(Question::query(name, RecordType::A)).to_vec().unwrap_or_default()
}

pub(super) fn is_response_to(query: &[u8], message: &[u8]) -> bool {
    let [Ok(query), Ok(response)] = [query, message].map(Header::from_bytes) else { return false };
    response.metadata.message_type == MessageType::Response && response.metadata.id == query.metadata.id
}

pub(super) fn code(response: &[u8]) -> ResponseCode {
    Header::from_bytes(response).map_or(ResponseCode::ServFail, |header| header.metadata.response_code)
}

pub(super) fn has_records(response: &[u8]) -> bool {
    Header::from_bytes(response).is_ok_and(|header| header.counts.answers > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_response_repeats_the_question_and_has_the_addresses_of_its_family() {
        let message = query("Db.Example.");
        let parsed = Query::parse(&message).unwrap();
        assert_eq!(parsed.name, "db.example");
        let response =
            parsed.response(ResponseCode::NoError, &["::1".parse().unwrap(), [10, 0, 0, 5].into()]).unwrap();
        let expected = b"\x81\x80\0\x01\0\x01\0\0\0\0\x02Db\x07Example\0\0\x01\0\x01\
                         \xc0\x0c\0\x01\0\x01\0\0\0\0\0\x04\x0a\0\0\x05";
        assert_eq!(&response[2..], expected);
        assert!(is_response_to(&message, &response) && Query::parse(&response).is_none());
    }

    #[test]
    fn a_response_has_as_many_addresses_as_fit() {
        let addresses: Vec<IpAddr> = (0..40).map(|last| [10, 0, 0, last].into()).collect();
        let response =
            Query::parse(&query("_db.my_app")).unwrap().response(ResponseCode::NoError, &addresses).unwrap();
        assert_eq!(Message::from_vec(&response).unwrap().answers.len(), 30);
    }

    #[test]
    fn damaged_queries_are_ignored_or_answered() {
        let whole = query("db.example");
        assert!((0..whole.len()).all(|length| Query::parse(&whole[..length]).is_none()));
        for (at, byte) in (0..whole.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte))) {
            let mut message = whole.clone();
            message[at] = byte;
            if let Some(parsed) = Query::parse(&message) {
                assert!(is_response_to(&message, &parsed.response(ResponseCode::ServFail, &[]).unwrap()));
            }
        }
    }
}
