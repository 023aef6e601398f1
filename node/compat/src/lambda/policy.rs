//! Resource policies. They are stored and returned, and permit nothing: grants and the `AuthType` of a URL decide.

use muster_api::ErrorCode;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::{Call, Target, check_length, one_of};
use super::configuration::check_revision;
use super::error::Error;
use super::signature::sha256;
use super::view::{Change, View};
use super::{annotations, versions};
use crate::client::{Refusal, parse};

const STATEMENTS: &str = "policy";
/// The limit of AWS.
const POLICY_MAX_BYTES: usize = 20 << 10;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Permission {
    statement_id: String,
    action: String,
    principal: String,
    source_arn: Option<String>,
    source_account: Option<String>,
    event_source_token: Option<String>,
    #[serde(rename = "PrincipalOrgID")]
    principal_org_id: Option<String>,
    function_url_auth_type: Option<String>,
    invoked_via_function_url: Option<bool>,
    revision_id: Option<String>,
}

pub(super) async fn get(call: &Call, target: &Target) -> Result<Value, Refusal> {
    let statements = statements(&View::read(call, target).await?, target);
    if statements.is_empty() {
        return Err(Refusal::missing(format!("`{}` has no policy", target.called())));
    }
    let policy = json!({ "Version": "2012-10-17", "Id": "default", "Statement": statements });
    Ok(json!({ "Policy": policy.to_string(), "RevisionId": revision(&statements) }))
}

pub(super) async fn add(call: &Call, target: &Target) -> Result<Value, Error> {
    let permission: Permission = parse(&call.body)?;
    let id = &permission.statement_id;
    let statement = permission.statement(&call.arn(&target.called()))?;
    let view = View::read(call, target).await?;
    versions::qualified(call, &view, target).await?;
    if json!([statements(&view, target), statement]).to_string().len() > POLICY_MAX_BYTES {
        let refusal = Refusal::invalid(format!("a policy may have at most {POLICY_MAX_BYTES} bytes"));
        return Err(Error::named("PolicyLengthExceededException", refusal));
    }
    change(call, target, permission.revision_id.as_deref(), |statements| {
        if statements.iter().any(|known| known["Sid"] == *id) {
            // Terraform looks for these words.
            let detail = format!("The statement id ({id}) provided already exists.");
            return Err(Refusal::new(ErrorCode::AlreadyExists, detail));
        }
        statements.push(statement.clone());
        Ok(())
    })
    .await?;
    Ok(json!({ "Statement": statement.to_string() }))
}

pub(super) async fn remove(call: &Call, target: &Target, id: &str) -> Result<View, Refusal> {
    change(call, target, call.parameter("RevisionId").as_deref(), |statements| {
        let found = statements.iter().position(|known| known["Sid"] == id);
        statements.remove(
            found.ok_or_else(|| Refusal::missing(format!("the policy has no statement `{id:.100}`")))?,
        );
        Ok(())
    })
    .await
}

impl Permission {
    fn statement(&self, resource: &str) -> Result<Value, Refusal> {
        let Permission { statement_id: id, action, principal, .. } = self;
        check_length("StatementId", id, 100)?;
        if id.is_empty() || !id.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
            return Err(Refusal::invalid("`StatementId` must consist of letters, digits and `-_.`"));
        }
        if action != "*" && !action.starts_with("lambda:") || principal.is_empty() {
            return Err(Refusal::invalid(
                "`Action` must be `*` or begin with `lambda:`, and `Principal` must be set",
            ));
        }
        let principal = match principal.as_str() {
            "*" => json!("*"),
            service if !service.starts_with("arn:") && service.contains('.') => json!({ "Service": service }),
            account => json!({ "AWS": account }),
        };
        let mut statement = json!({ "Sid": id, "Effect": "Allow", "Principal": principal, "Action": action, "Resource": resource });
        let auth =
            one_of("FunctionUrlAuthType", self.function_url_auth_type.as_deref(), &["NONE", "AWS_IAM"])?;
        let via_url = self.invoked_via_function_url.map(|via_url| via_url.to_string());
        for (operator, key, value) in [
            ("ArnLike", "AWS:SourceArn", self.source_arn.as_deref()),
            ("StringEquals", "AWS:SourceAccount", self.source_account.as_deref()),
            ("StringEquals", "lambda:EventSourceToken", self.event_source_token.as_deref()),
            ("StringEquals", "aws:PrincipalOrgID", self.principal_org_id.as_deref()),
            ("StringEquals", "lambda:FunctionUrlAuthType", auth),
            ("Bool", "lambda:InvokedViaFunctionUrl", via_url.as_deref()),
        ] {
            if let Some(value) = value {
                statement["Condition"][operator][key] = value.into();
            }
        }
        Ok(statement)
    }
}

async fn change(
    call: &Call,
    target: &Target,
    expected: Option<&str>,
    edit: impl Fn(&mut Vec<Value>) -> Result<(), Refusal>,
) -> Result<View, Refusal> {
    let edit = |view: &mut View| {
        let mut statements = statements(view, target);
        check_revision(expected, &revision(&statements))?;
        edit(&mut statements)?;
        let all = &mut view.settings_mut(target.qualifier.as_deref()).annotations;
        annotations::set_json(all, STATEMENTS, Some(&statements).filter(|left| !left.is_empty()));
        Ok(())
    };
    View::change(call, target, Change::InPlace, edit).await
}

fn statements(view: &View, target: &Target) -> Vec<Value> {
    let settings = view.settings_of(target.qualifier.as_deref());
    settings.and_then(|settings| annotations::get_json(&settings.annotations, STATEMENTS)).unwrap_or_default()
}

fn revision(statements: &[Value]) -> String {
    format!("{:.16}", sha256(json!(statements).to_string().as_bytes()))
}
