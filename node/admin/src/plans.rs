//! Plans: what usage costs, and which account has which plan.

use axum::Json;
use axum::extract::State;
use http::StatusCode;
use muster_api as api;
use muster_core::accounts::Right;
use muster_core::ids::{AccountName, PlanName};
use muster_core::plans::{
    Command, Currency, Decimal, InvalidDecimal, MemorySize, Model, Plan, Prices, Tier, TieredPrice,
};
use muster_core::rejection::ResourceKind;
use muster_core::units::{Millis, Timestamp};
use muster_core::{ClusterState, Command as Any, Rejection};
use muster_problem::ApiError;
use muster_util::time::{parse_time, time};
use utoipa_axum::router::OpenApiRouter;

use super::app::App;
use super::endpoints::routes;
use super::extract::{Caller, JsonBody, NoParams, Params, Path, Read};
use super::function_prices::{self, Setter};
use super::paging::{Page, PageParams, Paged};

pub(super) fn routes() -> OpenApiRouter<App> {
    OpenApiRouter::new()
        .routes(routes!(list_plans))
        .routes(routes!(get_plan, put_plan, delete_plan))
        .routes(routes!(assign_plan))
}

/// The plans, except private ones that the caller may not see.
#[utoipa::path(
    get,
    path = "/v1/plans",
    params(Read, PageParams),
    responses((status = 200, description = "The plans, by name.", body = [api::NamedPlan]))
)]
async fn list_plans(
    State(app): State<App>,
    caller: Caller,
    Paged(params, paging): Paged<Read>,
) -> Result<Page<api::NamedPlan>, ApiError> {
    params.consistency.wait_for_state(&app).await?;
    let published = app.consensus.state();
    let now = present(&app, &published.state);
    let seen = published
        .state
        .plans
        .iter()
        .filter(|(name, _)| published.state.may_see_plan(&caller.account, name, now));
    let page = paging.by_name(seen, |(name, _)| name.as_str());
    Ok(page.map(|(name, plan)| {
        let next = plan.prices.changes_after(now).first();
        let next = next.map(|(from, prices)| to_api(plan.currency, *from, prices));
        api::NamedPlan { others: next.into_iter().collect(), ..named(name, plan, now) }
    }))
}

/// A plan with its current, past and future prices.
#[utoipa::path(
    get,
    path = "/v1/plans/{name}",
    params(Read),
    responses((status = 200, description = "The plan.", body = api::NamedPlan), (status = 404))
)]
async fn get_plan(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    Params(params): Params<Read>,
) -> Result<Json<api::NamedPlan>, ApiError> {
    let name = PlanName::new(&name)?;
    params.consistency.wait_for_state(&app).await?;
    read(&app, &caller, &name).map(Json)
}

/// Creates a plan or changes its prices.
///
/// For admins and the role `billing`. What was used before keeps its price: a new price holds from now on, or from `from` on.
/// Prices that were scheduled for that time or later are cancelled. The same prices with another `from` move the scheduled change.
#[utoipa::path(
    put,
    path = "/v1/plans/{name}",
    params(super::allowed::AllowParam),
    request_body = api::Plan,
    responses(
        (status = 200, description = "The plan existed.", body = api::NamedPlan),
        (status = 201, description = "The plan is new.", body = api::NamedPlan),
        (status = 409),
    )
)]
async fn put_plan(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::Plan>,
) -> Result<(StatusCode, Json<api::NamedPlan>), ApiError> {
    caller.must_have(Right::ManageBilling)?;
    let name = PlanName::new(&name)?;
    if !body.functions.is_empty() {
        // A function may have been deployed through another node a moment ago.
        app.consensus.linearize().await?;
    }
    let state = app.consensus.cluster_state();
    let setter = Setter { state: &state, account: &caller.account, plan: &name };
    let (currency, prices, from) = from_api(&body, setter).map_err(ApiError::BadRequest)?;
    let known = state.plans.get(name.as_str()).is_some();
    let command = Command::Put { name: name.clone(), currency, prices, from, private: body.private };
    caller.change(&app, Any::Plans(command)).await?;
    let status = if known { StatusCode::OK } else { StatusCode::CREATED };
    Ok((status, Json(read(&app, &caller, &name)?)))
}

/// Deletes a plan.
///
/// For admins and the role `billing`. A plan that accounts have or had is needed for their statements and cannot be deleted.
#[utoipa::path(
    delete,
    path = "/v1/plans/{name}",
    responses((status = 204, description = "The plan is deleted."), (status = 404), (status = 409))
)]
async fn delete_plan(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
) -> Result<StatusCode, ApiError> {
    caller.must_have(Right::ManageBilling)?;
    let name = PlanName::new(&name)?;
    caller.change(&app, Any::Plans(Command::Delete { name })).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Assigns a plan to an account.
///
/// For admins and the role `billing`. What the account used before keeps its price. Only an account that never had a
/// plan other than `instance-time` may get one from the start of a month that is not closed, and only
/// if it was created today or has no costs since then. The same plan with another `from` moves the scheduled change. A change
/// of currency is refused if it would apply to a correction or a budget.
#[utoipa::path(
    put,
    path = "/v1/accounts/{name}/plan",
    request_body = api::AssignPlan,
    responses(
        (status = 200, description = "The account has the plan.", body = api::AssignedPlan),
        (status = 404),
        (status = 409),
    )
)]
async fn assign_plan(
    State(app): State<App>,
    caller: Caller,
    Path(name): Path<String>,
    _: Params<NoParams>,
    JsonBody(body): JsonBody<api::AssignPlan>,
) -> Result<Json<api::AssignedPlan>, ApiError> {
    caller.must_have(Right::ManageBilling)?;
    let account = AccountName::new(&name)?;
    let plan = PlanName::new(&body.plan)?;
    let from = parse_from(body.from.as_deref()).map_err(ApiError::BadRequest)?;
    let command = Command::Assign { account: account.clone(), plan: plan.clone(), from };
    caller.change(&app, Any::Plans(command)).await?;
    // The account may have the plan earlier than was asked.
    let from = app.consensus.with_state(|state| {
        let at = present(&app, state).max(from.unwrap_or(Timestamp(0)));
        let created_at = state.accounts.get(account.as_str()).map(|known| known.created_at);
        state.plans.assigned_since(&account, at).or(created_at).unwrap_or(at)
    });
    Ok(Json(api::AssignedPlan { account: name, plan: body.plan, from: time(from) }))
}

fn read(app: &App, caller: &Caller, name: &PlanName) -> Result<api::NamedPlan, ApiError> {
    let found = app.consensus.with_state(|state| {
        let now = present(app, state);
        let plan = state.plans.get(name.as_str())?;
        if !state.may_see_plan(&caller.account, name, now) {
            return None;
        }
        Some(named(name, plan, now))
    });
    found.ok_or_else(|| Rejection::NotFound { kind: ResourceKind::Plan, name: name.to_string() }.into())
}

/// The time whose prices and plans are shown. What was just set holds from the next millisecond on.
pub(super) fn present(app: &App, state: &ClusterState) -> Timestamp {
    app.consensus.now().max(state.clock) + Millis(1)
}

fn named(name: &PlanName, plan: &Plan, now: Timestamp) -> api::NamedPlan {
    let present = plan.prices.at(now);
    let mut all: Vec<api::Plan> =
        plan.prices.iter().map(|(from, prices)| to_api(plan.currency, *from, prices)).collect();
    let position = plan.prices.iter().position(|(_, prices)| std::ptr::eq(prices, present));
    let mut shown = all.remove(position.expect("the present prices are among all"));
    shown.private = plan.is_private.then_some(true);
    api::NamedPlan { name: name.to_string(), plan: shown, others: all }
}

pub(super) fn to_api(currency: Currency, from: Timestamp, prices: &Prices) -> api::Plan {
    let tiers = |graded: &TieredPrice| {
        graded
            .tiers
            .iter()
            .map(|tier| api::Tier { above: tier.above, price: tier.price.to_string() })
            .collect()
    };
    let size = |size: &MemorySize| api::MemorySize {
        above_mb: size.above_mb,
        gib_second: size.gib_second.to_string(),
    };
    api::Plan {
        model: match prices.model {
            Model::InstanceTime => api::Model::InstanceTime,
            Model::PerInvocation => api::Model::PerInvocation,
        },
        currency: currency.to_string(),
        from: Some(time(from)),
        prices: api::Prices {
            gib_second: prices.gib_second.price.to_string(),
            million_invocations: prices.million_invocations.price.to_string(),
            burst_startup_gib_second: prices.burst_startup_gib_second.to_string(),
            package_gib_month: prices.package_gib_month.to_string(),
            sleep_gib_second: (!prices.sleep_gib_second.is_zero())
                .then(|| prices.sleep_gib_second.to_string()),
        },
        free: api::Free { gib_seconds: prices.gib_second.free, invocations: prices.million_invocations.free },
        minimum: prices.minimum.to_string(),
        tiers: api::Tiers {
            gib_second: tiers(&prices.gib_second),
            million_invocations: tiers(&prices.million_invocations),
        },
        memory_sizes: prices.memory_sizes.iter().map(size).collect(),
        functions: function_prices::to_api(&prices.functions),
        private: None,
    }
}

pub(super) fn parse_from(from: Option<&str>) -> Result<Option<Timestamp>, String> {
    from.map(|text| parse_time("from", text)).transpose()
}

pub(super) fn from_api(
    plan: &api::Plan,
    setter: Setter<'_>,
) -> Result<(Currency, Prices, Option<Timestamp>), String> {
    let from = parse_from(plan.from.as_deref())?;
    let currency = Currency::new(&plan.currency)
        .ok_or_else(|| format!("`currency`: `{}` is not a code like EUR", plan.currency))?;
    let api::Prices {
        gib_second,
        million_invocations,
        burst_startup_gib_second,
        package_gib_month,
        sleep_gib_second,
    } = &plan.prices;
    let graded = |name: &str, price: &str, free: u64, tiers: &[api::Tier]| {
        let tier = |tier: &api::Tier| {
            Ok(Tier { above: tier.above, price: decimal(&format!("tiers.{name}"), &tier.price)? })
        };
        let tiers = tiers.iter().map(tier).collect::<Result<_, String>>()?;
        Ok::<_, String>(TieredPrice { free, price: decimal(&format!("prices.{name}"), price)?, tiers })
    };
    let size = |size: &api::MemorySize| {
        let gib_second = decimal("memory_sizes.gib_second", &size.gib_second)?;
        Ok(MemorySize { above_mb: size.above_mb, gib_second })
    };
    let prices = Prices {
        model: match plan.model {
            api::Model::InstanceTime => Model::InstanceTime,
            api::Model::PerInvocation => Model::PerInvocation,
        },
        gib_second: graded("gib_second", gib_second, plan.free.gib_seconds, &plan.tiers.gib_second)?,
        million_invocations: graded(
            "million_invocations",
            million_invocations,
            plan.free.invocations,
            &plan.tiers.million_invocations,
        )?,
        burst_startup_gib_second: decimal("prices.burst_startup_gib_second", burst_startup_gib_second)?,
        package_gib_month: decimal("prices.package_gib_month", package_gib_month)?,
        memory_sizes: plan.memory_sizes.iter().map(size).collect::<Result<_, String>>()?,
        minimum: decimal("minimum", &plan.minimum)?,
        sleep_gib_second: decimal("prices.sleep_gib_second", sleep_gib_second.as_deref().unwrap_or("0"))?,
        functions: setter.read(&plan.functions)?,
    };
    prices.validate().map_err(|invalid| invalid.to_string())?;
    Ok((currency, prices, from))
}

pub(super) fn decimal(field: &str, text: &str) -> Result<Decimal, String> {
    text.parse().map_err(|error: InvalidDecimal| {
        format!("`{field}`: `{}`: {error}", text.chars().take(40).collect::<String>())
    })
}

#[cfg(test)]
mod tests {
    use muster_core::accounts::KeyHash;
    use muster_core::ids::{ClusterId, Incarnation, KeyId, NodeId};
    use muster_core::{Entry, ProposalId};

    use super::*;

    const PLAN: &str = r#"{ "model": "instance_time", "currency": "EUR", "from": "2026-12-01T00:00:00Z",
        "prices": {"gib_second": "0.0000166667", "million_invocations": "0.20",
                   "burst_startup_gib_second": "0.0001", "package_gib_month": "0.10",
                   "sleep_gib_second": "0.0000005"},
        "free": {"gib_seconds": 400000, "invocations": 1000000}, "minimum": "0",
        "tiers": {"gib_second": [{"above": 1000000, "price": "0.00001"}]},
        "memory_sizes": [{"above_mb": 1024, "gib_second": "0.00002"}],
        "functions": {"alpha": {"million_invocations": "2", "million_units": {"pages": "0.60"}}} }"#;

    fn from_api(plan: &api::Plan) -> Result<(Currency, Prices, Option<Timestamp>), String> {
        let mut state = ClusterState::default();
        let key = KeyId(1);
        let commands = [Any::Bootstrap { cluster: ClusterId(1), key, hash: KeyHash::of("secret") }].into();
        let proposal = ProposalId { node: NodeId(1), incarnation: Incarnation(1), sequence: 1 };
        state.apply(&Entry { at: Timestamp(1), proposal, commands });
        super::from_api(
            plan,
            Setter { state: &state, account: &"root".parse().unwrap(), plan: &"p".parse().unwrap() },
        )
    }

    #[test]
    fn a_converted_plan_converts_back() {
        let plan: api::Plan = serde_json::from_str(PLAN).unwrap();
        let (currency, prices, from) = from_api(&plan).unwrap();
        let shown = to_api(currency, from.unwrap(), &prices);
        assert_eq!(shown.prices.million_invocations, "0.2");
        assert_eq!(from_api(&shown), Ok((currency, prices, from)));
        let smallest = r#"{"model": "per_invocation", "currency": "USD"}"#;
        assert!(from_api(&serde_json::from_str(smallest).unwrap()).is_ok());
    }

    #[test]
    fn errors_name_the_field() {
        for (right, wrong, named) in [
            ("\"0.20\"", "\"-1\"", "`prices.million_invocations`: `-1`"),
            ("\"0.0000166667\"", "\"0.0000000000001\"", "`prices.gib_second`"),
            ("\"0.0000005\"", "\"free\"", "`prices.sleep_gib_second`"),
            ("\"0.60\"", "\"-1\"", "`functions.alpha.million_units.pages`"),
            ("pages", "=Pages", "`functions.alpha.million_units`"),
            ("alpha", "alpha:live", "`functions`"),
            ("\"million_units\"", "\"owner\": \"nobody\", \"million_units\"", "`functions.alpha.owner`"),
            ("\"EUR\"", "\"euro\"", "`currency`"),
            ("2026-12-01T00:00:00Z", "soon", "`from`"),
            ("1024", "1000", "`memory_sizes`: `above_mb` must be a power of two"),
            ("\"minimum\": \"0\"", "\"minimum\": \"\"", "`minimum`"),
        ] {
            let plan = serde_json::from_str(&PLAN.replace(right, wrong)).unwrap();
            let error = from_api(&plan).unwrap_err();
            assert!(error.contains(named), "{error} does not name {named}");
        }
    }
}
