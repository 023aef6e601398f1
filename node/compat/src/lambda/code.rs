//! Turns the zip file of a Lambda function into a package.

use std::io::{self, Cursor, Read};

use data_encoding::BASE64;
use flate2::Compression;
use flate2::write::GzEncoder;
use http::Method;
use ring::digest;
use serde::Deserialize;
use tar::{EntryType, Header};
use zip::ZipArchive;

use super::call::Call;
use super::signature::sha256;
use crate::client::Refusal;

/// The limits of AWS.
pub(super) const ZIP_MAX_BYTES: usize = 50 << 20;
pub(super) const UNZIPPED_MAX_BYTES: u64 = 250 << 20;
const LINK_MAX_BYTES: u64 = 4096;
/// The overhead of an entry in a tar file.
const ENTRY_BYTES: u64 = 512;
/// The header of an ELF file up to and including its architecture.
const ELF_START_BYTES: u64 = 20;

/// The fields of a request that specify the code.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Source {
    pub(super) zip_file: Option<String>,
    pub(super) image_uri: Option<String>,
    #[serde(rename = "SourceKMSKeyArn")]
    source_kms_key_arn: Option<String>,
}

pub(super) enum Code {
    Image(String),
    /// The hash in base64 and the size are those of the zip file.
    Zip {
        package: String,
        sha256: String,
        bytes: usize,
        kms_key_arn: Option<String>,
        /// A file with machine code, if none of those is for this node's architecture.
        foreign_file: Option<String>,
    },
}

/// As Lambda names it.
pub(super) fn own_architecture() -> &'static str {
    if cfg!(target_arch = "aarch64") { "arm64" } else { std::env::consts::ARCH }
}

/// Parses a request that may be large because of its zip file. Other large content would take many times its size in memory.
pub(super) fn parse_around_zip<T: serde::de::DeserializeOwned>(body: &[u8]) -> Result<T, Refusal> {
    const REST_MAX_BYTES: usize = 128 << 10;
    let after_name = body.split(|byte| *byte == b'"').skip_while(|text| text != b"ZipFile");
    let is_base64 =
        |text: &&[u8]| text.iter().all(|byte| byte.is_ascii_alphanumeric() || br"+/=\".contains(byte));
    match body.len() - after_name.take(3).last().filter(is_base64).map_or(0, <[u8]>::len) {
        ..REST_MAX_BYTES => crate::client::parse(body),
        _ => Err(Refusal::invalid("besides the base64 of `ZipFile`, a request may have 128 KiB")),
    }
}

/// Uploads the code, if it is a zip file.
pub(super) async fn store(call: &Call, source: Source) -> Result<Code, Refusal> {
    let encoded = match (source.zip_file, source.image_uri) {
        (None, Some(image)) => return Ok(Code::Image(image)),
        (Some(encoded), None) => encoded,
        _ => {
            return Err(Refusal::invalid(
                "give either `ZipFile` or `ImageUri`. Muster does not read code from S3",
            ));
        }
    };
    // Refuses callers who may not deploy, before the work begins.
    call.client.send(Method::GET, "/v1/packages", ()).await?;
    let turn = call.client.backend.conversion_turn(&call.client.credentials).await?;
    let convert = move || {
        let zip = BASE64.decode(encoded.as_bytes()).map_err(io::Error::other)?;
        drop(encoded);
        let (file, foreign) = repack(&zip)?;
        let of_zip = BASE64.encode(digest::digest(&digest::SHA256, &zip).as_ref());
        io::Result::Ok((format!("sha256:{}", sha256(&file)), file, foreign, of_zip, zip.len(), turn))
    };
    let converted = tokio::task::spawn_blocking(convert).await.map_err(Refusal::internal)?;
    let (package, file, foreign_file, sha256, bytes, _turn) =
        converted.map_err(|error| Refusal::invalid(format!("cannot unzip `ZipFile`: {error}")))?;
    call.client.send(Method::PUT, &format!("/v1/packages/{package}"), file).await?;
    let kms_key_arn = source.source_kms_key_arn.filter(|arn| !arn.is_empty());
    Ok(Code::Zip { package, sha256, bytes, kms_key_arn, foreign_file })
}

/// The files of a zip archive as a compressed tar archive, and its [`Code::Zip::foreign_file`].
fn repack(zip: &[u8]) -> io::Result<(Vec<u8>, Option<String>)> {
    let mut unread = zip.len() as u64;
    let mut zip = ZipArchive::new(Cursor::new(zip))?;
    if zip.is_empty() {
        return Err(io::Error::other("it has no files"));
    }
    let mut tar = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::fast()));
    let mut left = UNZIPPED_MAX_BYTES;
    let mut foreign_file = None;
    let mut has_own_code = false;
    for index in 0..zip.len() {
        let mut entry = zip.by_index(index)?;
        // Otherwise a small archive could have the same bytes decompressed for hours.
        unread = unread
            .checked_sub(entry.compressed_size())
            .ok_or_else(|| io::Error::other("its files overlap"))?;
        // Some tools on Windows write backslashes, or names in code page 437.
        let name = entry.name()?.replace('\\', "/");
        let path = name.trim_start_matches('/');
        let size = entry.size();
        let too_large = || io::Error::other(format!("its files have more than {UNZIPPED_MAX_BYTES} bytes"));
        left = left.checked_sub(size.saturating_add(ENTRY_BYTES)).ok_or_else(too_large)?;
        let mut header = Header::new_gnu();
        // Many tools do not record modes, and `bootstrap` must be executable.
        header.set_mode(0o755);
        header.set_size(0);
        if entry.is_symlink() {
            header.set_entry_type(EntryType::Symlink);
            tar.append_link(&mut header, path, io::read_to_string(entry.take(size.min(LINK_MAX_BYTES)))?)?;
        } else if name.ends_with('/') {
            header.set_entry_type(EntryType::Directory);
            tar.append_data(&mut header, format!("./{path}"), io::empty())?;
        } else {
            header.set_size(size);
            let mut content = (&mut entry).take(size);
            let mut start = Vec::new();
            (&mut content).take(ELF_START_BYTES).read_to_end(&mut start)?;
            match architecture_of(&start) {
                Some(architecture) if architecture == own_architecture() => has_own_code = true,
                Some(_) => foreign_file = Some(path.to_owned()),
                None => {}
            }
            tar.append_data(&mut header, path, start.as_slice().chain(&mut content))?;
            // The read at the end also compares the checksum.
            if content.limit() > 0 || entry.read(&mut [0])? > 0 {
                return Err(io::Error::other(format!(
                    "`{path}` does not have the size that the archive states"
                )));
            }
        }
    }
    // Some libraries bring their code for every architecture.
    let foreign_file = if has_own_code { None } else { foreign_file };
    Ok((tar.into_inner()?.finish()?, foreign_file))
}

/// The architecture of an ELF file, by the field `e_machine` of its header.
fn architecture_of(start: &[u8]) -> Option<&'static str> {
    match start {
        [0x7f, b'E', b'L', b'F', .., 0x3e, 0] => Some("x86_64"),
        [0x7f, b'E', b'L', b'F', .., 0xb7, 0] => Some("arm64"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use flate2::read::GzDecoder;
    use zip::write::SimpleFileOptions;
    use zip::{CompressionMethod, System, ZipWriter};

    use super::*;

    #[test]
    fn names_from_windows_stay_distinct() {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        let options =
            SimpleFileOptions::default().system(System::Dos).compression_method(CompressionMethod::Stored);
        for name in ["first-?", "first-!", r"below\ü"] {
            zip.start_file(name, options).unwrap();
        }
        let mut zip = zip.finish().unwrap().into_inner();
        // `start_file` takes only UTF-8, so the bytes of code page 437 replace placeholders.
        for (placeholder, byte) in [(b"first-?", 0x84), (b"first-!", 0x94)] {
            while let Some(at) = zip.windows(placeholder.len()).position(|window| window == placeholder) {
                zip[at + placeholder.len() - 1] = byte;
            }
        }
        let (package, _) = repack(&zip).unwrap();
        let mut tar = tar::Archive::new(GzDecoder::new(package.as_slice()));
        let names: Vec<String> = tar
            .entries()
            .unwrap()
            .map(|entry| entry.unwrap().path().unwrap().display().to_string())
            .collect();
        assert_eq!(names, ["first-ä", "first-ö", "below/ü"]);
    }
}
