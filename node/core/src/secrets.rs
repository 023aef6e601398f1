//! Secrets of accounts: values that functions read from files. The state contains them only encrypted, and never the
//! key.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::accounts;
use crate::ids::{AccountName, ChangeId, InvalidId, SealingKeyId};
use crate::layout::Since;
use crate::rejection::{Rejection, ResourceKind};
use crate::units::Timestamp;
use crate::version::Version;

/// Bytes of one value: enough for a certificate with its chain.
pub const VALUE_MAX: usize = 64 * 1024;
/// Bytes that encryption may add to a value.
const SEALING_OVERHEAD_MAX: usize = 64;
/// Bytes of an encrypted value in one command, which must fit a log record. A larger value is sent in two parts.
pub const PART_MAX: usize = 40 * 1024;
/// From this cluster version on, secrets are imported in one change, and their number is a limit of the account.
pub const IMPORTS_SINCE: Version = Version(16);
/// Secrets of one account before [`IMPORTS_SINCE`].
const FORMER_SECRETS_MAX: u64 = 100;
/// Bytes of a user's values for each secret that the account may have, on average. Every node keeps them in memory.
const BYTES_PER_SECRET: u64 = 8 * 1024;
/// Secrets of one import, so that their names fit a log record beside a part.
pub const IMPORT_SECRETS_MAX: usize = 256;
/// Bytes of the values of one import: as many as a function can have as variables.
pub const IMPORT_BYTES_MAX: usize = 256 * 1024;
/// Characters in a name, which is also the name of a file.
const NAME_MAX: usize = 64;
/// Follows the name of a secret in that of its value from a backup.
pub const BACKUP_MARK: &str = ".backup-";
/// The same for a value that the restored app does not use. It stays when the original is set.
pub const UNUSED_MARK: &str = ".old-";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    /// Keeps the first part of a value that is too large for one command, until `Set` with the same `change` brings
    /// the rest. An account has only one such part.
    Begin { owner: AccountName, change: ChangeId, part: Sealed },
    /// Creates or replaces a secret. The functions that use it get a new version, so that their instances are replaced.
    Set {
        owner: AccountName,
        name: SecretName,
        change: ChangeId,
        key: SealingKeyId,
        /// Whether `Begin` brought the first part of the value.
        continues: bool,
        part: Sealed,
    },
    /// Deletes a secret. Without `force` no function may use it.
    Delete { owner: AccountName, name: SecretName, force: bool },
    /// Adds to what `Begin` has brought, which has `offset` bytes so far.
    Append { owner: AccountName, change: ChangeId, offset: u32, part: Sealed },
    /// As `Set` for several secrets: all of them, or none. A function gets one new version.
    Import {
        owner: AccountName,
        change: ChangeId,
        key: SealingKeyId,
        /// The length of each value, in the order in which the parts have them. `part` is the last.
        lengths: Vec<(SecretName, u32)>,
        part: Sealed,
    },
}

impl Command {
    /// The account whose secrets change.
    pub fn owner(&self) -> &AccountName {
        match self {
            Command::Begin { owner, .. }
            | Command::Set { owner, .. }
            | Command::Delete { owner, .. }
            | Command::Append { owner, .. }
            | Command::Import { owner, .. } => owner,
        }
    }
}

/// The name of a secret, and of the file with its value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct SecretName(Arc<str>);

impl SecretName {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether `muster up` has made up its value, which no person knows.
    pub fn is_generated(&self) -> bool {
        self.0.starts_with("random.")
    }

    /// Whether `muster up` creates it, with a random value or that in a Compose file.
    pub fn is_of_project(&self) -> bool {
        self.without_origin() != self.as_str()
    }

    /// Without the prefix that says how `muster up` creates it.
    pub(crate) fn without_origin(&self) -> &str {
        let rest = ["random.", "compose.", "imported."].iter().find_map(|origin| self.0.strip_prefix(origin));
        rest.unwrap_or(self.as_str())
    }

    /// The secret in whose place a restored app uses this copy of its value from a backup.
    pub fn original(&self) -> Option<SecretName> {
        self.0.split_once(BACKUP_MARK)?.0.parse().ok()
    }

    /// How the names of this secret's copies with `mark` begin.
    pub fn prefix_of_copies(&self, mark: &str) -> String {
        format!("{:.48}{mark}", self.0)
    }

    /// Whether a restore has stored an earlier value of `original` under this name.
    pub(crate) fn is_copy_of(&self, original: &SecretName) -> bool {
        [BACKUP_MARK, UNUSED_MARK].iter().any(|mark| self.0.starts_with(&original.prefix_of_copies(mark)))
    }
}

impl FromStr for SecretName {
    type Err = InvalidId;

    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let plain = |b: u8| b.is_ascii_alphanumeric() || b"-_.".contains(&b);
        let begins_well = text.starts_with(|first: char| first.is_ascii_alphanumeric());
        if begins_well && text.len() <= NAME_MAX && text.bytes().all(plain) {
            return Ok(SecretName(text.into()));
        }
        Err(InvalidId {
            kind: "secret name",
            text: text.chars().take(2 * NAME_MAX).collect(),
            rule: "use 1 to 64 of A-Z, a-z, 0-9, `-`, `_` and `.`, with a letter or digit first",
        })
    }
}

impl TryFrom<String> for SecretName {
    type Error = InvalidId;

    fn try_from(text: String) -> Result<Self, InvalidId> {
        text.parse()
    }
}

impl From<SecretName> for String {
    fn from(name: SecretName) -> String {
        name.0.as_ref().to_owned()
    }
}

impl fmt::Display for SecretName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for SecretName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// An encrypted value, or a part of one.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sealed(#[serde(with = "crate::layout::at_once")] pub Arc<[u8]>);

/// A value that the nodes keep for their own use, encrypted like a secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Encrypted {
    pub key: SealingKeyId,
    pub value: Sealed,
}

impl fmt::Debug for Sealed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Sealed({} bytes)", self.0.len())
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secret {
    pub value: Sealed,
    /// The key that decrypts the value.
    pub key: SealingKeyId,
    pub created_at: Timestamp,
    /// When the present value was set.
    pub changed_at: Timestamp,
    /// The change that set it, to recognize a repetition.
    change: ChangeId,
    /// The account that the value was encrypted for, if a transfer has copied it from there.
    #[serde(with = "Since::<17>")]
    pub sealed_for: Option<AccountName>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Secrets {
    #[serde(deserialize_with = "crate::maps::map")]
    by_name: OrdMap<(AccountName, SecretName), Arc<Secret>>,
    /// First parts of large values whose rest has not come yet.
    #[serde(deserialize_with = "crate::maps::map")]
    begun: OrdMap<AccountName, (ChangeId, Sealed)>,
    /// The key that encrypted the latest value. All nodes keep it.
    key: Option<SealingKeyId>,
}

impl Secrets {
    pub fn get(&self, owner: &AccountName, name: &SecretName) -> Option<&Arc<Secret>> {
        self.by_name.get(&(owner.clone(), name.clone()))
    }

    /// The secret whose value a name stands for, with its own name. A value from a backup counts only until its original is set.
    pub fn in_effect(&self, owner: &AccountName, name: &SecretName) -> Option<(SecretName, &Arc<Secret>)> {
        let own = self.get(owner, name)?;
        let original = name.original().and_then(|name| Some((name.clone(), self.get(owner, &name)?)));
        let newer = original.filter(|(_, original)| original.changed_at > own.changed_at);
        Some(newer.unwrap_or((name.clone(), own)))
    }

    /// The secrets of an account, by name.
    pub fn owned_by(&self, owner: &AccountName) -> impl Iterator<Item = (&SecretName, &Arc<Secret>)> {
        let first = (owner.clone(), SecretName("".into()));
        let from = self.by_name.range(first..);
        from.take_while(move |((account, _), _)| account == owner).map(|((_, name), secret)| (name, secret))
    }

    pub fn key(&self) -> Option<SealingKeyId> {
        self.key
    }

    /// The keys with which the secrets are encrypted.
    pub fn keys(&self) -> BTreeSet<SealingKeyId> {
        self.by_name.values().map(|secret| secret.key).collect()
    }

    pub(crate) fn get_mut(&mut self, owner: &AccountName, name: &SecretName) -> Option<&mut Secret> {
        self.by_name.get_mut(&(owner.clone(), name.clone())).map(Arc::make_mut)
    }

    /// Forgets the values that were only begun. A sender that is still there begins again.
    pub(crate) fn drop_first_parts(&mut self) {
        self.begun.clear();
    }

    pub(crate) fn begin(
        &mut self,
        owner: &AccountName,
        change: ChangeId,
        part: &Sealed,
    ) -> Result<(), Rejection> {
        check_size(part.0.len())?;
        self.begun.insert(owner.clone(), (change, part.clone()));
        Ok(())
    }

    pub(crate) fn append(
        &mut self,
        owner: &AccountName,
        change: ChangeId,
        offset: u32,
        part: &Sealed,
    ) -> Result<(), Rejection> {
        let earlier = self.begun_by(owner, change);
        let whole = [earlier.get(..offset as usize).ok_or_else(interrupted)?, &part.0].concat();
        if whole.len() > IMPORT_BYTES_MAX + IMPORT_SECRETS_MAX * SEALING_OVERHEAD_MAX {
            return Err(Rejection::Limit { what: "bytes in an import".into(), max: IMPORT_BYTES_MAX as u64 });
        }
        if whole.len() > earlier.len() {
            self.begun.insert(owner.clone(), (change, Sealed(whole.into())));
        }
        Ok(())
    }

    /// Returns false if the change was made before. After an error, some of the secrets may be set.
    pub(crate) fn import(
        &mut self,
        owner: &AccountName,
        (change, key): (ChangeId, SealingKeyId),
        lengths: &[(SecretName, u32)],
        part: &Sealed,
        now: Timestamp,
    ) -> Result<bool, Rejection> {
        if lengths.iter().any(|(name, _)| self.get(owner, name).is_some_and(|secret| secret.change == change))
        {
            return Ok(false);
        }
        let whole = [self.begun_by(owner, change), &part.0].concat();
        let mut rest = whole.as_slice();
        for (name, length) in lengths {
            let value = rest.split_off(..*length as usize).ok_or_else(interrupted)?;
            self.set(owner, name, change, key, (false, &Sealed(value.into())), now)?;
        }
        if whole.len() > part.0.len() {
            self.begun.remove(owner);
        }
        Ok(true)
    }

    fn begun_by(&self, owner: &AccountName, change: ChangeId) -> &[u8] {
        self.begun.get(owner).filter(|(begun, _)| *begun == change).map_or(&[], |(_, part)| &part.0)
    }

    /// Refuses what an account has more of than `before`, if it exceeds the limit. `None`: there is no limit.
    pub(crate) fn check_room(
        &self,
        before: &Secrets,
        owner: &AccountName,
        limit: Option<u64>,
        version: Version,
    ) -> Result<(), Rejection> {
        let totals = |secrets: &Secrets| {
            let values = secrets.owned_by(owner).map(|(_, secret)| secret.value.0.len() as u64);
            values.fold((0, 0), |(count, bytes), more| (count + 1, bytes + more))
        };
        let (count, bytes) = totals(self);
        let (count_before, bytes_before) = totals(before);
        if version < IMPORTS_SINCE {
            let refusal = || Rejection::Limit { what: "secrets per account".into(), max: FORMER_SECRETS_MAX };
            return if count > FORMER_SECRETS_MAX { Err(refusal()) } else { Ok(()) };
        }
        if count > count_before {
            accounts::check_limit("secrets", count, limit)?;
        }
        let bytes_max =
            limit.map(|limit| limit.max(accounts::SECRETS_DEFAULT).saturating_mul(BYTES_PER_SECRET));
        let bytes_max = if bytes > bytes_before { bytes_max } else { None };
        accounts::check_limit("bytes of secrets", bytes, bytes_max)
    }

    /// Returns false if the change was made before.
    pub(crate) fn set(
        &mut self,
        owner: &AccountName,
        name: &SecretName,
        change: ChangeId,
        key: SealingKeyId,
        (continues, part): (bool, &Sealed),
        now: Timestamp,
    ) -> Result<bool, Rejection> {
        let existing = self.get(owner, name);
        if existing.is_some_and(|secret| secret.change == change) {
            return Ok(false);
        }
        let created_at = existing.map_or(now, |secret| secret.created_at);
        let value = match (continues, self.begun.get(owner)) {
            (false, _) => part.clone(),
            (true, Some((begun, first))) if *begun == change => {
                Sealed([first.0.as_ref(), part.0.as_ref()].concat().into())
            }
            (true, _) => return Err(interrupted()),
        };
        check_size(value.0.len())?;
        if continues {
            self.begun.remove(owner);
        }
        let secret = Secret { value, key, created_at, changed_at: now, change, sealed_for: None };
        self.by_name.insert((owner.clone(), name.clone()), Arc::new(secret));
        self.key = Some(key);
        Ok(true)
    }

    /// Does nothing if there is one with this name.
    pub(crate) fn bring_back(&mut self, owner: &AccountName, name: &SecretName, secret: &Arc<Secret>) {
        self.by_name.entry((owner.clone(), name.clone())).or_insert_with(|| Arc::clone(secret));
    }

    /// Does nothing if `from` has no such secret.
    pub(crate) fn copy(&mut self, name: &SecretName, from: &AccountName, to: &AccountName) {
        if let Some(secret) = self.get(from, name) {
            let sealed_for = Some(secret.sealed_for.as_ref().unwrap_or(from).clone());
            self.by_name
                .insert((to.clone(), name.clone()), Arc::new(Secret { sealed_for, ..Secret::clone(secret) }));
        }
    }

    pub(crate) fn delete(&mut self, owner: &AccountName, name: &SecretName) -> Result<(), Rejection> {
        match self.by_name.remove(&(owner.clone(), name.clone())) {
            Some(_) => Ok(()),
            None => Err(Rejection::missing(ResourceKind::Secret, name)),
        }
    }

    /// Deletes the secrets of a deleted account, so that a new account with the same name does not get them.
    pub(crate) fn delete_all(&mut self, owner: &AccountName) {
        let names: Vec<SecretName> = self.owned_by(owner).map(|(name, _)| name.clone()).collect();
        for name in names {
            self.by_name.remove(&(owner.clone(), name));
        }
        self.begun.remove(owner);
    }
}

fn interrupted() -> Rejection {
    Rejection::Stale("the account set another large secret at the same time: try again".into())
}

fn check_size(bytes: usize) -> Result<(), Rejection> {
    if bytes <= VALUE_MAX + SEALING_OVERHEAD_MAX {
        Ok(())
    } else {
        Err(Rejection::Limit { what: "bytes in a secret".into(), max: VALUE_MAX as u64 })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sealed(bytes: usize) -> Sealed {
        Sealed(vec![7; bytes].into())
    }

    #[test]
    fn names_are_names_of_files() {
        for (text, ok) in [
            ("db-password", true),
            ("server.pem", true),
            ("API_KEY", true),
            ("", false),
            (".", false),
            ("..", false),
            (".hidden", false),
            ("a/b", false),
            ("a b", false),
            (&"a".repeat(64), true),
            (&"a".repeat(65), false),
        ] {
            assert_eq!(text.parse::<SecretName>().is_ok(), ok, "{text:?}");
        }
    }

    #[test]
    fn values_are_limited_and_each_account_has_its_own() {
        let mut secrets = Secrets::default();
        let alice: AccountName = "alice".parse().unwrap();
        let bob: AccountName = "bob".parse().unwrap();
        let key = SealingKeyId(1);
        let mut set = |owner: &AccountName, name: &str, change, bytes| {
            let value = sealed(bytes);
            secrets.set(
                owner,
                &name.parse().unwrap(),
                ChangeId(change),
                key,
                (false, &value),
                Timestamp(change),
            )
        };
        assert!(set(&alice, "large", 1, VALUE_MAX + SEALING_OVERHEAD_MAX + 1).is_err());
        for number in 0..100 {
            assert_eq!(set(&alice, &format!("s{number}"), 10 + number, 1), Ok(true));
        }
        assert_eq!(set(&alice, "s7", 201, 2), Ok(true), "an existing one can be replaced");
        assert_eq!(set(&alice, "s7", 201, 2), Ok(false), "a repetition changes nothing");
        assert_eq!(set(&bob, "s7", 202, 3), Ok(true), "other accounts have their own");
        let s7 = secrets.get(&alice, &"s7".parse().unwrap()).unwrap();
        assert_eq!((s7.created_at, s7.changed_at), (Timestamp(17), Timestamp(201)));
        secrets.delete_all(&alice);
        assert_eq!((secrets.owned_by(&alice).count(), secrets.owned_by(&bob).count()), (0, 1));
    }

    #[test]
    fn a_large_value_comes_in_two_parts() {
        let mut secrets = Secrets::default();
        let owner = "alice".parse().unwrap();
        let name = "large".parse().unwrap();
        let set = |secrets: &mut Secrets, change| {
            secrets.set(&owner, &name, ChangeId(change), SealingKeyId(1), (true, &sealed(5)), Timestamp(1))
        };
        assert!(matches!(set(&mut secrets, 1), Err(Rejection::Stale(_))), "the first part is missing");
        secrets.begin(&owner, ChangeId(1), &sealed(PART_MAX)).unwrap();
        secrets.begin(&owner, ChangeId(2), &sealed(PART_MAX)).unwrap();
        assert!(matches!(set(&mut secrets, 1), Err(Rejection::Stale(_))), "another value replaced it");
        assert_eq!(set(&mut secrets, 2), Ok(true));
        assert_eq!(set(&mut secrets, 2), Ok(false));
        assert_eq!(secrets.get(&owner, &name).unwrap().value.0.len(), PART_MAX + 5);
        assert!(secrets.begun.is_empty());
    }
}
