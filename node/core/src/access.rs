//! Who may invoke which version and path of a function. Every way to invoke asks [`ClusterState::access`]: when a request arrives, and
//! again when it has waited.

use crate::ClusterState;
use crate::accounts::Action;
use crate::functions::{Function, Qualifier, Spec, Version, Webhook};
use crate::ids::{AccountName, AliasName, FunctionName};
use crate::version::SAFE_DEFAULTS_SINCE;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Invoker<'a> {
    Anonymous,
    /// It has no key, and its request runs only if its webhook signature is valid.
    Signed,
    Account(&'a AccountName),
}

/// How a request names its version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Via<'a> {
    /// It names only the function.
    Function,
    Number(u64),
    /// The alias has chosen this version, and may have moved since.
    Alias(&'a AliasName, u64),
    /// It was admitted to this version and then stored or forwarded, without its alias.
    Admitted(u64),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial {
    /// The version needs a grant for this path.
    Private,
    /// The current version admits the request, but an instance with the code of one that does not could get it.
    StillPrivate,
    /// Its deployer may not manage the function any more, and its code could read what the function may read now.
    FormerManager { version: u64 },
    /// A developer may have deployed it before the function was protected, and its code could read what is protected now.
    BeforeProtection { version: u64 },
    /// The path is not in `allowed_paths`.
    Path,
}

impl<'a> Via<'a> {
    pub fn new(alias: Option<&'a AliasName>, version: Option<u64>) -> Self {
        match (alias, version) {
            (_, None) => Via::Function,
            (None, Some(number)) => Via::Number(number),
            (Some(alias), Some(number)) => Via::Alias(alias, number),
        }
    }

    pub fn admitted(version: Option<u64>) -> Self {
        version.map_or(Via::Function, Via::Admitted)
    }

    fn version(self) -> Option<u64> {
        match self {
            Via::Function => None,
            Via::Number(number) | Via::Alias(_, number) | Via::Admitted(number) => Some(number),
        }
    }
}

impl ClusterState {
    /// A version that does not exist is judged like the function. `path` is as the function sees it, without the query. With
    /// `None`, the version must be open at `/`, and `allowed_paths` is not checked.
    ///
    /// # Errors
    /// If `invoker` may not reach the version in this way.
    pub fn access(
        &self,
        invoker: Invoker<'_>,
        name: &FunctionName,
        function: &Function,
        via: Via<'_>,
        path: Option<&str>,
    ) -> Result<(), Denial> {
        let may = |action| invoker.account().is_some_and(|account| self.allows(account, action, name));
        let named = via.version().and_then(|number| function.version(number));
        let has_grant = may(Action::Invoke);
        let opened_path = path.unwrap_or("/");
        if !has_grant {
            let version = named.unwrap_or(function.current());
            // An alias or a later version may be public, but that opens no TCP service.
            if version.spec.is_tcp()
                || self.is_closed_by_number(function, via)
                || !function.is_open_to(invoker, via, version, opened_path)
            {
                return Err(Denial::Private);
            }
        }
        let excludes_path =
            |spec: &Spec| path.is_some_and(|path| !spec.allows_path(path)) && !may(Action::Manage);
        if function.admitting_specs().chain(named.map(|version| &*version.spec)).any(excludes_path) {
            return Err(Denial::Path);
        }
        if let Some(version) = named
            && self.version >= SAFE_DEFAULTS_SINCE
            && function.current().spec.has_closed_since(&version.spec, opened_path)
            && !may(Action::Manage)
        {
            return Err(Denial::Path);
        }
        let refuses =
            |spec: &Spec| excludes_path(spec) || !has_grant && !invoker.is_admitted_by(spec, opened_path);
        if named.is_none() && self.serves_other_code(name, function, refuses) {
            return Err(Denial::StillPrivate);
        }
        // The version of an alias is a manager's choice.
        match named {
            Some(version)
                if matches!(via, Via::Number(_))
                    && !self.allows(&version.by, Action::Manage, name)
                    && !may(Action::Manage) =>
            {
                Err(Denial::FormerManager { version: version.number })
            }
            Some(version)
                if matches!(via, Via::Number(_)) && self.predates_protection(name, function, version) =>
            {
                Err(Denial::BeforeProtection { version: version.number })
            }
            _ => Ok(()),
        }
    }

    /// Whether `allowed_paths` lets events and deliveries of `sender` through. They are requests for `/`.
    pub fn allows_root(&self, sender: &AccountName, name: &FunctionName) -> bool {
        self.functions.get(name.as_str()).is_none_or(|function| function.current().spec.allows_path("/"))
            || self.allows(sender, Action::Manage, name)
    }

    /// Whether a request names an earlier version that needs a grant for that reason alone.
    fn is_closed_by_number(&self, function: &Function, via: Via<'_>) -> bool {
        let Via::Number(number) = via else { return false };
        let is_kept_open = function
            .settings(&Qualifier::Version(number))
            .is_some_and(|published| published.public == Some(true) || self.version >= SAFE_DEFAULTS_SINCE);
        !is_kept_open
            && function.version(number).is_some()
            && number != function.current().number
            && function.admitting_specs().any(|spec| spec.close_old_versions)
    }

    /// Whether an earlier version that `refuses` a request still has an instance that could get it.
    fn serves_other_code(
        &self,
        name: &FunctionName,
        function: &Function,
        refuses: impl Fn(&Spec) -> bool,
    ) -> bool {
        let is_private = |version: &Version| refuses(&version.spec) && !version.runs_like(function.current());
        // Most public functions have no such version, however many instances they have.
        function.versions().iter().any(is_private)
            && self.instances.serving(&name.clone().into()).any(|(_, instance)| {
                instance.phase.is_wanted() && function.version(instance.version).is_some_and(is_private)
            })
    }
}

impl Function {
    /// What checks the signatures of requests for a path of a version. The current secret and paths apply to earlier versions too.
    pub fn webhook_at<'a>(&'a self, version: &'a Version, path: &str) -> Option<&'a Webhook> {
        let specs = || self.admitting_specs().chain([&*version.spec]);
        let webhook = specs().find_map(|spec| spec.webhook.as_deref())?;
        specs().any(|spec| spec.needs_signature(path)).then_some(webhook)
    }

    /// Whether the path and the signature of a request never matter for its admission.
    pub fn admits_all_paths_alike(&self) -> bool {
        self.versions().iter().map(|version| &version.spec).all(|spec| {
            spec.webhook.is_none()
                && spec.traffic.allowed_paths.is_none()
                && spec.traffic.public_paths.is_empty()
        })
    }

    /// Whether the current version keeps callers from something that a kept version would allow.
    pub fn has_withdrawn_access(&self) -> bool {
        let current = &self.current().spec;
        let was_more_public = |version: &Version| {
            let paths = &version.spec.traffic.public_paths;
            version.spec.public || paths.0.iter().any(|path| !current.traffic.public_paths.covers(path))
        };
        let allowed = &current.traffic.allowed_paths;
        let had_other_paths = |version: &Version| version.spec.traffic.allowed_paths != *allowed;
        !current.public && self.versions().iter().any(was_more_public)
            || allowed.is_some() && self.versions().iter().any(had_other_paths)
            || self.has_closed_access()
    }

    pub(crate) fn has_closed_access(&self) -> bool {
        let current = self.current();
        let is_closed = |version: &Version| version.number != current.number && version.spec.is_open();
        current.spec.close_old_versions && self.versions().iter().any(is_closed)
    }

    /// Without a grant, both the function and the version must be open at the path. The setting of the version or alias that the
    /// request names overrides both.
    fn is_open_to(&self, invoker: Invoker<'_>, via: Via<'_>, version: &Version, path: &str) -> bool {
        let setting = |of: Qualifier| self.settings(&of)?.public;
        let own = via.version().and_then(|number| setting(Qualifier::Version(number)));
        let named = match via {
            Via::Function => None,
            Via::Number(_) => own,
            Via::Alias(alias, _) => setting(Qualifier::Alias(alias.clone())),
            Via::Admitted(number) => self.has_public_qualifier(number).then_some(true),
        };
        self.admitting_specs().all(|spec| invoker.passes(named, spec, path))
            && invoker.passes(named.or(own), &version.spec, path)
            && (invoker != Invoker::Anonymous || self.webhook_at(version, path).is_none())
    }
}

impl<'a> Invoker<'a> {
    pub fn account(self) -> Option<&'a AccountName> {
        match self {
            Invoker::Account(account) => Some(account),
            Invoker::Anonymous | Invoker::Signed => None,
        }
    }

    fn is_admitted_by(self, spec: &Spec, path: &str) -> bool {
        if self == Invoker::Anonymous { spec.is_open_at(path) } else { self.passes(None, spec, path) }
    }

    fn passes(self, public: Option<bool>, spec: &Spec, path: &str) -> bool {
        let is_signed_for = |webhook: &Webhook| webhook.paths.as_ref().is_none_or(|paths| paths.covers(path));
        public.unwrap_or_else(|| spec.public || spec.has_public_path(path))
            || self == Invoker::Signed && spec.webhook.as_deref().is_some_and(is_signed_for)
    }
}

impl Spec {
    /// Whether `public_paths` opens a path.
    pub fn has_public_path(&self, path: &str) -> bool {
        self.traffic.public_paths.covers(path) && !self.needs_signature(path)
    }

    /// Whether a path needs neither a key nor a signature.
    pub(crate) fn is_open_at(&self, path: &str) -> bool {
        (self.public || self.traffic.public_paths.covers(path)) && !self.needs_signature(path)
    }

    pub(crate) fn allows_path(&self, path: &str) -> bool {
        self.traffic.allowed_paths.as_ref().is_none_or(|paths| paths.covers(path))
    }

    /// Whether a request could reach a path of the webhook. A longer public path overrides that.
    fn needs_signature(&self, path: &str) -> bool {
        let Some(webhook) = &self.webhook else { return false };
        let signed = webhook.paths.as_ref().map_or(Some(0), |paths| paths.possible_match(path));
        signed.is_some() && signed >= self.traffic.public_paths.certain_match(path)
    }
}

impl Version {
    /// Whether both run the same code with the same configuration, so that opening one shows all that the other would.
    fn runs_like(&self, other: &Version) -> bool {
        let a = &*self.spec;
        let b = &*other.spec;
        (&a.source, &a.container, &a.env, &a.secrets, &a.app.secret_env)
            == (&b.source, &b.container, &b.env, &b.secrets, &b.app.secret_env)
            && self.image.zip(other.image).is_none_or(|(a, b)| a.is_same(&b))
    }
}
