//! `[environments.NAME]`: the keys in which another deployment of the same project differs.

use muster_core::ids::FunctionName;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{FunctionFile, checked};
use crate::failure::Failure;
use crate::file;

const KEY: &str = "environments";

impl FunctionFile {
    /// The file with the keys of an environment in place of its own, and with that environment's name. Tables are merged.
    pub fn in_environment(&self, environment: &str) -> Result<FunctionFile, Failure> {
        let mistake = |text: String| Failure::Usage(format!("in {}{text}", self.shown));
        if !self.environments.contains_key(environment) {
            let known: Vec<_> = self.environments.keys().map(|name| format!("`{name}`")).collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            return Err(mistake(format!(": there is no `[{KEY}.{environment}]`; the file has {known}")));
        }
        let merged = file::from_toml(&self.text, |top| {
            super::composed::hoist(top);
            let own =
                top.get(KEY).and_then(|all| all.get_ref().get(environment)).map(|own| own.get_ref().clone());
            if let Some(DeValue::Table(own)) = own {
                merge(top, own, false);
            }
        });
        let mut file = FunctionFile {
            shown: self.shown.clone(),
            text: self.text.clone(),
            ..merged
                .and_then(checked)
                .map_err(|text| mistake(format!(" with `[{KEY}.{environment}]`{text}")))?
        }
        .with_composed(self.composed.clone());
        if !self.sets(environment, "name", None) {
            file.name = format!("{}-{environment}", self.name);
        }
        FunctionName::new(&file.name).map_err(|why| mistake(format!(": `{KEY}.{environment}`: {why}")))?;
        let mut parts = self.spec.workers.keys().chain(self.spec.accessories.keys());
        if file.name == self.name || parts.any(|key| file.name == format!("{}-{key}", self.name)) {
            return Err(mistake(format!(
                ": `{KEY}.{environment}` would replace `{}` of production",
                file.name
            )));
        }
        file.environment = Some(environment.to_owned());
        Ok(file)
    }

    pub fn has_environments(&self) -> bool {
        !self.environments.is_empty()
    }

    pub(crate) fn declares_environment(&self, name: &str) -> bool {
        self.environments.contains_key(name)
    }

    /// The environment that is deployed as this function, which may be `production`.
    pub fn environment_named(&self, function: &str) -> Option<String> {
        let original = super::parse(&self.text, false).ok()?.name;
        let is_it = |environment: &&String| match self.own(environment, "name") {
            Some(name) => name.as_str() == Some(function),
            None => function == format!("{original}-{environment}"),
        };
        self.environments
            .keys()
            .find(is_it)
            .cloned()
            .or_else(|| (function == original).then(|| "production".to_owned()))
    }

    /// Whether an environment itself sets a key, such as `accessories.db.env`, or one entry of it.
    pub fn sets(&self, environment: &str, key: &str, entry: Option<&str>) -> bool {
        self.own(environment, key).is_some_and(|value| entry.is_none_or(|entry| value.get(entry).is_some()))
    }

    pub(crate) fn secret_variables_of<'a>(
        &'a self,
        environment: &str,
    ) -> impl Iterator<Item = &'a String> + use<'a> {
        self.own(environment, "secret_env")
            .and_then(toml::Value::as_table)
            .into_iter()
            .flat_map(toml::Table::keys)
    }

    fn own(&self, environment: &str, path: &str) -> Option<&toml::Value> {
        let mut steps = path.split('.');
        let key = steps.next()?;
        let is_key = |name: &str| {
            name.eq_ignore_ascii_case(key) || key == "routes" && name.eq_ignore_ascii_case("route")
        };
        let (_, top) = self.environments.get(environment)?.iter().find(|(name, _)| is_key(name))?;
        steps.try_fold(top, |value, step| value.get(step))
    }
}

/// The values keep their places in the text, so that a mistake is reported with its line.
pub(super) fn merge<'t>(base: &mut DeTable<'t>, own: DeTable<'t>, is_workers: bool) {
    for (key, value) in own {
        let name = key.get_ref().to_string();
        // A variable that is a secret on one side may be plain on the other.
        let other = [("env", "secret_env"), ("secret_env", "env")].into_iter().find(|(one, _)| *one == name);
        if let Some(DeValue::Table(other)) =
            other.and_then(|(_, other)| base.get_mut(other)).map(Spanned::get_mut)
        {
            let own = value.get_ref().as_table().into_iter().flat_map(DeTable::keys);
            own.for_each(|variable| drop(other.remove(variable)));
        }
        let span = value.span();
        let value = value.into_inner();
        match (base.get_mut(name.as_str()).map(Spanned::get_mut), value) {
            (Some(DeValue::Table(base)), DeValue::Table(own))
                if !REPLACED.contains(&name.as_str()) || is_workers =>
            {
                merge(base, own, name == "workers");
            }
            // The short form of a worker is its command.
            (Some(short @ DeValue::Array(_)), DeValue::Table(mut own)) if is_workers => {
                let command = Spanned::new(span.clone(), "command".into());
                own.entry(command).or_insert(Spanned::new(span, short.clone()));
                *short = DeValue::Table(own);
            }
            (_, value) => drop(base.insert(key, Spanned::new(span, value))),
        }
    }
}

/// Tables whose keys only make sense together.
const REPLACED: [&str; 2] = ["affinity", "webhook"];

#[cfg(test)]
mod tests {
    use super::*;

    const PRODUCTION: &str = "name = 'a'\ncommand = ['b']\nenv = { A = '1', B = '1' }\nsecret_env.C = 'c'\nscaling.max = 7\n\
                              workers.w = ['work']\nschedules = [{ name = 's', cron = '@daily' }]\n[environments.test]\n";

    fn merged(own: &str) -> Result<FunctionFile, Failure> {
        let text = format!("{PRODUCTION}{own}");
        FunctionFile { text: text.clone(), ..super::super::parse(&text, false).unwrap() }
            .in_environment("test")
    }

    #[test]
    fn tables_are_merged_and_lists_replaced() {
        let own = "env = { B = '2', C = '2' }\nscaling.min = 1\nmemory_mb = '1GiB'\nworkers.w.count = 3\nschedules = []";
        let FunctionFile { name, spec, .. } = merged(own).unwrap();
        assert_eq!(
            (name.as_str(), spec.memory_mb, spec.scaling.min, spec.scaling.max),
            ("a-test", 1024, 1, 7)
        );
        assert_eq!(spec.env.values().collect::<Vec<_>>(), ["1", "2", "2"]);
        assert_eq!((spec.workers["w"].count, &spec.workers["w"].command[0][..]), (3, "work"));
        assert!(spec.secret_env.is_empty() && spec.schedules.is_empty());
    }

    #[test]
    fn mistakes_are_named() {
        for (own, part) in [
            ("memory = 1", "did you mean `memory_mb`"),
            ("workers.gone.count = 1", "with `[environments.test]`"),
            ("name = 'a'", "would replace"),
            ("name = 'a-w'", "would replace"),
        ] {
            let mistake = merged(own).unwrap_err().to_string();
            assert!(mistake.contains(part), "{mistake}");
        }
        assert!(merged("").unwrap().in_environment("other").unwrap_err().to_string().contains("has `test`"));
    }
}
