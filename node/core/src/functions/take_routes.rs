//! Moves routes between functions in one step. It makes no version, so the instances that are ready keep serving.

use std::sync::Arc;

use super::{Function, Functions, Route};
use crate::accounts::Limits;
use crate::ids::FunctionName;
use crate::rejection::Rejection;

impl Functions {
    /// The function with exactly this host and prefix.
    pub(crate) fn holder_of(&self, route: &Route) -> Option<&FunctionName> {
        self.routes.get(&route.host)?.get(&route.prefix)
    }

    /// Replaces the routes of the current version, and removes them from other functions. They lose them even if the `limits` of
    /// the owner then refuse the change.
    pub(crate) fn take_routes(
        &mut self,
        name: &FunctionName,
        routes: &[Route],
        limits: &Limits,
    ) -> Result<(), Rejection> {
        let mut function = self.copy_of(name)?;
        routes.clone_into(function.routes_mut());
        function.current().spec.validate().map_err(Rejection::Invalid)?;
        let taken = routes.iter().filter_map(|route| Some((route, self.holder_of(route)?.clone())));
        let taken: Vec<_> = taken.filter(|(_, holder)| holder != name).collect();
        for (route, _) in &taken {
            if let Some(alias) = route.alias.as_ref().filter(|alias| !function.aliases.contains_key(*alias)) {
                return Err(Rejection::Conflict(format!(
                    "`routes`: `{route}` would not be served, because `{name}` has no alias `{alias}`: deploy it without \
                     the route, and set the alias first"
                )));
            }
        }
        for (route, holder) in taken {
            let mut rest = self.copy_of(&holder).expect("the index has only existing functions");
            rest.routes_mut().retain(|own| (&own.host, &own.prefix) != (&route.host, &route.prefix));
            self.replace(&holder, Some(rest));
        }
        self.fit_and_replace(name, function, limits)
    }
}

impl Function {
    fn routes_mut(&mut self) -> &mut Vec<Route> {
        let current = self.versions.last_mut().expect("a function has at least one version");
        &mut Arc::make_mut(&mut current.spec).routes
    }
}
