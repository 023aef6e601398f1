//! Multipart uploads.

use std::io::{self, Write};
use std::{fmt, mem, thread};

use rusty_s3::Method;

use crate::bucket::Request;
use crate::xml::field;
use crate::{Bucket, Error};

/// A limit of S3.
const PARTS_MAX: usize = 10_000;
const PART_BYTES_MIN: usize = 8 << 20;
const PART_BYTES_MAX: usize = 256 << 20;

/// Writes an object, with one part in memory. Unless it is completed, it is aborted and the key keeps what it had.
pub struct Upload {
    bucket: Bucket,
    key: String,
    id: String,
    etags: Vec<String>,
    part: Vec<u8>,
    part_bytes: usize,
    is_complete: bool,
}

impl Upload {
    /// The object may have up to 64 GiB more than `expected_bytes`. Without that, its parts are as large as they can be.
    pub fn begin(bucket: &Bucket, key: &str, expected_bytes: Option<u64>) -> Result<Upload, Error> {
        let reply = bucket.call(&Request::new(Method::Post, key, &[("uploads", "")]))?;
        Ok(Upload {
            bucket: bucket.clone(),
            key: key.to_owned(),
            id: field(&reply.text, "UploadId").ok_or(Error::Response("has no UploadId"))?,
            etags: Vec::new(),
            part: Vec::new(),
            part_bytes: part_bytes(expected_bytes),
            is_complete: false,
        })
    }

    /// Only reading the object proves that it is stored.
    pub fn complete(mut self) -> Result<(), Error> {
        self.send_part()?;
        let mut list = String::from("<CompleteMultipartUpload>");
        for (index, etag) in self.etags.iter().enumerate() {
            list += &format!("<Part><PartNumber>{}</PartNumber><ETag>{etag}</ETag></Part>", index + 1);
        }
        list += "</CompleteMultipartUpload>";
        let query = [("uploadId", self.id.as_str())];
        let request = Request { body: list.into(), ..Request::new(Method::Post, &self.key, &query) };
        match self.bucket.call(&request) {
            Ok(_) => {}
            // An attempt whose response was lost may have completed it.
            Err(Error::Refused { code, .. }) if code == "NoSuchUpload" => {}
            Err(error) => return Err(error),
        }
        self.is_complete = true;
        Ok(())
    }

    fn send_part(&mut self) -> Result<(), Error> {
        if self.etags.len() == PARTS_MAX {
            return Err(Error::TooLarge);
        }
        let number = (self.etags.len() + 1).to_string();
        let query = [("partNumber", number.as_str()), ("uploadId", self.id.as_str())];
        let body = mem::take(&mut self.part).into();
        let reply = self.bucket.call(&Request { body, ..Request::new(Method::Put, &self.key, &query) })?;
        self.etags.push(reply.etag.ok_or(Error::Response("has no ETag"))?);
        Ok(())
    }
}

/// All parts but the last have the same size, because Cloudflare R2 accepts no others.
fn part_bytes(expected_bytes: Option<u64>) -> usize {
    let most_bytes = expected_bytes.map_or(u64::MAX, |bytes| bytes.saturating_add(64 << 30));
    let needed = usize::try_from(most_bytes.div_ceil(PARTS_MAX as u64)).unwrap_or(usize::MAX);
    needed.clamp(PART_BYTES_MIN, PART_BYTES_MAX)
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.part.len() == self.part_bytes {
            self.send_part().map_err(io::Error::other)?;
        }
        let room = self.part_bytes - self.part.len();
        self.part.reserve_exact(room);
        self.part.write(&bytes[..bytes.len().min(room)])
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        // A request panics if the runtime has ended, and a second panic would abort the process.
        if !self.is_complete && !thread::panicking() {
            let query = [("uploadId", self.id.as_str())];
            let _first_error_matters_more =
                self.bucket.call(&Request::new(Method::Delete, &self.key, &query));
        }
    }
}

impl fmt::Debug for Upload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Upload({})", self.key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parts_are_as_small_as_the_expected_size_allows() {
        for (expected_gib, part_mib) in
            [(Some(0), 8), (Some(10), 8), (Some(100), 16), (Some(2_000), 211), (None, 256)]
        {
            let part_bytes = part_bytes(expected_gib.map(|gib: u64| gib << 30));
            assert_eq!(part_bytes >> 20, part_mib);
            assert!(((part_bytes * PARTS_MAX) >> 30) as u64 >= expected_gib.unwrap_or(2_400) + 64);
        }
    }
}
