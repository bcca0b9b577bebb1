//! Maps the claims of a verified token to a user: claim validation rules, claim mappings, then user validation rules.
//! Pure.

use super::configuration::{Authenticator, ClaimMapping, ClaimRule, ExtraMapping};
use super::expression::{Expression, reads_claim};
use crate::config::file::{each, require};
use crate::identity::Identity;
use anyhow::{Context as _, Result, anyhow};
use rkube_cel::Type;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// The extra key by which the audit log distinguishes a user's tokens.
const CREDENTIAL_ID: &str = "authentication.kubernetes.io/credential-id";

/// The compiled rules and mappings of one issuer.
pub struct Mapping {
    claim_rules: Vec<Rule>,
    username: Source,
    groups: Source,
    uid: Source,
    extra: Vec<(String, Source)>,
    user_rules: Vec<Rule>,
}

enum Rule {
    Equals { claim: String, value: String },
    Holds { condition: Box<Expression>, denial: String },
}

enum Source {
    Nothing,
    Claim { name: String, prefix: String },
    Expression(Box<Expression>),
}

impl Mapping {
    /// Validates and compiles the configuration. An error begins with the field path.
    pub fn new(spec: &Authenticator) -> Result<Self> {
        let mappings = &spec.claim_mappings;
        let source = |field: &str, mapping, results: &[Type]| {
            Source::new(mapping, field != "uid", results)
                .with_context(|| format!("claimMappings.{field}"))
        };
        let several = [Type::list(Type::String), Type::list(Type::Dyn), Type::String, Type::Null];
        let username = source("username", &mappings.username, &[Type::String])?;
        require(!matches!(username, Source::Nothing), "claimMappings.username: required")?;
        check_email(spec)?;
        let mut keys = BTreeSet::new();
        let extra = each(
            "claimMappings.extra",
            &mappings.extra,
            |ExtraMapping { key, value_expression }| {
                check_key(key)?;
                require(keys.insert(key), "key: duplicate value")?;
                let value = Expression::of_claims(value_expression, &several);
                let value = value.context("valueExpression")?;
                Ok((key.clone(), Source::Expression(value.into())))
            },
        )?;
        Ok(Mapping {
            claim_rules: each(
                "claimValidationRules",
                &spec.claim_validation_rules,
                Rule::of_claims,
            )?,
            username,
            groups: source("groups", &mappings.groups, &several)?,
            uid: source("uid", &mappings.uid, &[Type::String])?,
            extra,
            user_rules: each("userValidationRules", &spec.user_validation_rules, |rule| {
                Rule::holds(Expression::of_user, &rule.expression, &rule.message)
            })?,
        })
    }

    /// Applies the rules and mappings to the claims.
    pub fn identity(&self, claims: &Value) -> Result<Identity> {
        self.claim_rules.iter().try_for_each(|rule| rule.check(claims))?;
        if matches!(&self.username, Source::Claim { name, .. } if name == "email") {
            let verified = claims.get("email_verified");
            require(verified.is_none_or(|is| *is == true), "email not verified")?;
        }
        let user = self.username.one(claims).context("username")?;
        let groups = self.groups.several(claims).context("groups")?;
        let uid = self.uid.one(claims).context("uid")?;
        let mut extra = BTreeMap::new();
        for (key, source) in &self.extra {
            extra.insert(key.clone(), source.several(claims).with_context(|| key.to_owned())?);
        }
        extra.retain(|_, values| !values.is_empty());
        extra.extend(
            claims["jti"].as_str().map(|id| (CREDENTIAL_ID.into(), vec![format!("JTI={id}")])),
        );
        let made = json!({"username": user, "groups": groups, "uid": uid, "extra": extra});
        self.user_rules.iter().try_for_each(|rule| rule.check(&made))?;
        Ok(Identity { user, groups, uid, extra, ..Identity::default() })
    }
}

/// Requires a check of `email_verified` if the username comes from `email`, because many issuers let users enter any
/// address.
fn check_email(spec: &Authenticator) -> Result<()> {
    let username = &spec.claim_mappings.username.expression;
    let rules = spec.claim_validation_rules.iter().map(|rule| &rule.expression);
    let extra = spec.claim_mappings.extra.iter().map(|extra| &extra.value_expression);
    let mut expressions = rules.chain(extra).chain([username]);
    require(
        !reads_claim(username, "email")
            || expressions.any(|source| reads_claim(source, "email_verified")),
        "claimMappings.username: reads claims.email, so an expression must read claims.email_verified",
    )
}

/// Validates an extra key. Kubernetes' domains are reserved, because their keys carry facts such as the node that a
/// token is bound to.
fn check_key(key: &str) -> Result<()> {
    let (domain, path) = key.split_once('/').unwrap_or_default();
    let is_plain = key.bytes().all(|b| b.is_ascii_graphic() && !b.is_ascii_uppercase());
    require(
        is_plain && !domain.is_empty() && !path.is_empty(),
        "key: must be a lowercase domain-prefixed path, such as example.org/team",
    )?;
    let is_within = |reserved: &&str| format!(".{domain}").ends_with(reserved);
    require(![".k8s.io", ".kubernetes.io"].iter().any(is_within), "key: the domain is reserved")
}

impl Rule {
    fn of_claims(rule: &ClaimRule) -> Result<Self> {
        require(
            rule.claim.is_empty() != rule.expression.is_empty(),
            "claim: exactly one of claim and expression is required",
        )?;
        if rule.expression.is_empty() {
            require(rule.message.is_empty(), "message: may be set only with expression")?;
            return Ok(Rule::Equals {
                claim: rule.claim.clone(),
                value: rule.required_value.clone(),
            });
        }
        require(rule.required_value.is_empty(), "requiredValue: may be set only with claim")?;
        Rule::holds(
            |source| Expression::of_claims(source, &[Type::Bool]),
            &rule.expression,
            &rule.message,
        )
    }

    fn holds(compile: fn(&str) -> Result<Expression>, source: &str, message: &str) -> Result<Self> {
        Ok(Rule::Holds {
            condition: compile(source).context("expression")?.into(),
            denial: format!("validation expression '{source}' failed: {message}"),
        })
    }

    fn check(&self, input: &Value) -> Result<()> {
        match self {
            Rule::Equals { claim, value } if input[claim] == *value => Ok(()),
            Rule::Equals { claim, value } => Err(anyhow!("the claim {claim} is not {value:?}")),
            Rule::Holds { condition, denial: denial_message } => {
                require(condition.evaluate(input)? == true, denial_message)
            }
        }
    }
}

impl Source {
    fn new(mapping: &ClaimMapping, is_prefixed: bool, results: &[Type]) -> Result<Self> {
        match (mapping.claim.as_str(), mapping.expression.as_str(), &mapping.prefix) {
            (_, _, Some(_)) if !is_prefixed => Err(anyhow!("prefix is not supported")),
            ("", _, Some(_)) => Err(anyhow!("prefix may be set only with claim")),
            ("", "", None) => Ok(Source::Nothing),
            ("", source, None) => {
                Ok(Source::Expression(Expression::of_claims(source, results)?.into()))
            }
            (_, "", None) if is_prefixed => {
                Err(anyhow!("prefix is required when claim is set, but may be \"\""))
            }
            (name, "", prefix) => {
                Ok(Source::Claim { name: name.into(), prefix: prefix.clone().unwrap_or_default() })
            }
            _ => Err(anyhow!("claim and expression are mutually exclusive")),
        }
    }

    /// Returns the prefix and the value that this source yields for the claims.
    fn read(&self, claims: &Value) -> Result<(&str, Value)> {
        match self {
            Source::Nothing => Ok(("", "".into())),
            Source::Claim { name, .. }
                if claims[name].is_null() && !claims["_claim_names"][name].is_null() =>
            {
                Err(anyhow!("distributed claims are not supported"))
            }
            Source::Claim { name, prefix } => Ok((prefix, claims[name].clone())),
            Source::Expression(expression) => Ok(("", expression.evaluate(claims)?)),
        }
    }

    fn one(&self, claims: &Value) -> Result<String> {
        let (prefix, value) = self.read(claims)?;
        prefixed(prefix, &value)
    }

    fn several(&self, claims: &Value) -> Result<Vec<String>> {
        let (prefix, value) = self.read(claims)?;
        let items = value.as_array().map_or(std::slice::from_ref(&value), Vec::as_slice);
        items.iter().filter(|v| !v.is_null() && *v != "").map(|v| prefixed(prefix, v)).collect()
    }
}

/// Prefixes a string. An empty string stays empty, so that a bare prefix never becomes a name.
fn prefixed(prefix: &str, value: &Value) -> Result<String> {
    match value.as_str() {
        Some("") => Ok(String::new()),
        Some(text) => Ok(format!("{prefix}{text}")),
        None => Err(anyhow!("expected a string, got {value}")),
    }
}
