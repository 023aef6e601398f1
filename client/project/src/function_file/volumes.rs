//! Adds volumes to the text of a function file, and leaves the rest as its author wrote it.

use muster_api::VolumeSpec;

use super::{FunctionFile, composed, parse};
use crate::volumes::{entries_of, to_toml};

impl FunctionFile {
    /// `None` if the file is not TOML, or lists its volumes in an unusual way.
    pub fn with_volumes(&self, added: &[VolumeSpec]) -> Option<FunctionFile> {
        let (own, converted) = composed::split(&self.text);
        let line_end = if own.ends_with('\n') { "" } else { "\n" };
        let appended = format!("{own}{line_end}{}", to_toml(added));
        // Tables cannot extend `volumes = [ … ]`.
        let opening = regex_lite::Regex::new(r"(?m)^\s*volumes\s*=\s*\[").expect("it is a valid pattern");
        let inline = opening.find(own).map(|found| {
            let (before, after) = own.split_at(found.end());
            let tables = added.iter().map(|it| format!("{{ {} }}, ", entries_of(it).join(", ")));
            [before, &tables.collect::<String>(), after].concat()
        });
        std::iter::once(appended).chain(inline).find_map(|text| {
            let text = text + converted;
            let file = parse(&text, false).ok()?.with_composed(self.composed.clone());
            let has_all = added.iter().all(|volume| file.spec.volumes.contains(volume));
            has_all.then(|| FunctionFile { shown: self.shown.clone(), text, ..file })
        })
    }

    /// As its author wrote it.
    pub fn text(&self) -> &str {
        composed::split(&self.text).0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_volume_is_added_to_either_form_of_the_list() {
        let added = [VolumeSpec {
            name: "new".into(),
            path: "a \"b\"".into(),
            size_mb: Some(8),
            ..VolumeSpec::default()
        }];
        for (rest, count) in [
            ("[env]\nA = '1' # mine", 1),
            ("[[volumes]]\nname = 'old'\npath = 'old'\n", 2),
            ("volumes = [{ name = 'old', path = 'old' }]\n", 2),
            ("volumes = []", 1),
        ] {
            let text = format!("# the shop\nname = 'a'\nimage = 'b'\n{rest}");
            let file = FunctionFile { text: text.clone(), ..parse(&text, false).unwrap() };
            let edited = file.with_volumes(&added).unwrap();
            assert_eq!((edited.spec.volumes.len(), edited.spec.scaling.max), (count, 1), "{rest}");
            assert!(edited.text().starts_with("# the shop\n"), "{rest}");
        }
        let json = r#"{"name":"a","image":"b"}"#;
        assert!(
            FunctionFile { text: json.into(), ..parse(json, true).unwrap() }.with_volumes(&added).is_none()
        );
    }
}
