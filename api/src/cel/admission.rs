//! The CEL variables and types available to admission policies and match conditions.

use super::rules::shape::shape;
use crate::schema::{self, FieldType, Scalar};
use rkube_cel::escape::escape;
use rkube_cel::{Env, ObjectTable, ObjectTypes, Program, Type};
use std::collections::BTreeMap;
use std::sync::Arc;

const REQUEST_TYPE: &str = "kubernetes.AdmissionRequest";
const NAMESPACE_TYPE: &str = "kubernetes.Namespace";
const VARIABLES_TYPE: &str = "kubernetes.variables";

/// The variables that an expression may reference.
#[derive(Clone, Debug, Default)]
pub struct Names {
    /// `params`, and its type if that is known.
    pub params: Option<Type>,
    /// The type of `object` and `oldObject`; dynamic if `None`.
    pub object: Option<Type>,
    /// The object types of custom kinds, see [`custom_type`].
    pub custom: ObjectTable,
    /// The fields of `variables` that are declared so far.
    pub variables: Option<BTreeMap<String, Type>>,
    /// Omits `namespaceObject`, which the match conditions of webhooks do not have.
    pub without_namespace: bool,
    /// Allows the constructors `Object{}` and `JSONPatch{}`.
    pub constructors: bool,
}

/// The object types of the built-in kinds, plus those in `own`.
struct PolicyTypes {
    own: ObjectTable,
}

impl ObjectTypes for PolicyTypes {
    fn known(&self, object: &str) -> bool {
        self.own.known(object) || schema::builtin().id(object).is_some()
    }

    fn field(&self, object: &str, field: &str) -> Option<Type> {
        if self.own.known(object) {
            return self.own.field(object, field);
        }
        let mut fields = schema::builtin().type_def(object)?.fields.iter();
        let (_, found) = fields.find(|(name, _)| escape(name).as_deref() == Some(field))?;
        Some(field_type(&found.ty))
    }
}

fn field_type(ty: &FieldType) -> Type {
    match ty {
        FieldType::Scalar(Scalar::Int32 | Scalar::Int64) => Type::Int,
        FieldType::Scalar(Scalar::Double) => Type::Double,
        FieldType::Scalar(Scalar::Bool) => Type::Bool,
        FieldType::Scalar(Scalar::Bytes) => Type::Bytes,
        FieldType::Scalar(Scalar::Time | Scalar::MicroTime) => Type::Timestamp,
        FieldType::Scalar(Scalar::String | Scalar::Duration | Scalar::Quantity) => Type::String,
        FieldType::Scalar(Scalar::IntOrString) | FieldType::Any | FieldType::Either(_) => Type::Dyn,
        FieldType::Struct(id) => Type::object(&schema::builtin().get(*id).name),
        FieldType::List { item, .. } => Type::list(field_type(item)),
        FieldType::Map { value, .. } => Type::map(Type::String, field_type(value)),
    }
}

fn request_types() -> ObjectTable {
    let mut table = ObjectTable::default();
    let mut add = |name: &str, fields: &[(&str, Type)]| {
        let fields = fields.iter().map(|(name, ty)| ((*name).to_owned(), ty.clone()));
        table.0.insert(name.into(), fields.collect());
    };
    let kind = "kubernetes.GroupVersionKind";
    let resource = "kubernetes.GroupVersionResource";
    let user = "kubernetes.UserInfo";
    let metadata = "kubernetes.NamespaceMetadata";
    let spec = "kubernetes.NamespaceSpec";
    let status = "kubernetes.NamespaceStatus";
    let text = || Type::String;
    let texts = || Type::list(Type::String);
    add(kind, &[("group", text()), ("version", text()), ("kind", text())]);
    add(resource, &[("group", text()), ("version", text()), ("resource", text())]);
    let extra = Type::map(Type::String, texts());
    add(user, &[("username", text()), ("uid", text()), ("groups", texts()), ("extra", extra)]);
    add(
        REQUEST_TYPE,
        &[
            ("kind", Type::object(kind)),
            ("resource", Type::object(resource)),
            ("subResource", text()),
            ("requestKind", Type::object(kind)),
            ("requestResource", Type::object(resource)),
            ("requestSubResource", text()),
            ("name", text()),
            ("namespace", text()),
            ("operation", text()),
            ("userInfo", Type::object(user)),
            ("dryRun", Type::Bool),
            ("options", Type::Dyn),
        ],
    );
    let map = || Type::map(Type::String, Type::String);
    add(
        metadata,
        &[
            ("name", text()),
            ("generateName", text()),
            ("namespace", text()),
            ("labels", map()),
            ("annotations", map()),
            ("UID", text()),
            ("creationTimestamp", Type::Timestamp),
            ("deletionTimestamp", Type::Timestamp),
            ("deletionGracePeriodSeconds", Type::Int),
            ("generation", Type::Int),
            ("resourceVersion", text()),
            ("finalizers", texts()),
        ],
    );
    add(spec, &[("finalizers", texts())]);
    add(status, &[("phase", text())]);
    let parts = [("metadata", metadata), ("spec", spec), ("status", status)];
    add(NAMESPACE_TYPE, &parts.map(|(name, ty)| (name, Type::object(ty))));
    table
}

/// Derives the type of a custom kind from its schema and adds its object types to `table` under `name`. None if the
/// schema has no CEL type.
pub fn custom_type(
    declared: &serde_json::Value,
    name: &str,
    table: &mut ObjectTable,
) -> Option<Type> {
    let shape = shape(declared, true, name, table)?;
    // Policies can access all metadata fields, as in the published schema.
    table.0.get_mut(name)?.insert("metadata".into(), Type::object("meta.v1.ObjectMeta"));
    Some(shape.declared.ty.clone())
}

impl Names {
    /// Builds the CEL environment that declares these variables.
    pub fn env(&self) -> Env {
        let mut own = request_types();
        own.0.extend(self.custom.0.clone());
        if let Some(variables) = &self.variables {
            own.0.insert(VARIABLES_TYPE.into(), variables.clone());
        }
        let object = self.object.clone().unwrap_or(Type::Dyn);
        let check = Type::Opaque("kubernetes.authorization.ResourceCheck".into(), Arc::new([]));
        let authorizer = Type::Opaque("kubernetes.authorization.Authorizer".into(), Arc::new([]));
        let mut env = Env::new(Arc::new(PolicyTypes { own }))
            .with("object", object.clone())
            .with("oldObject", object)
            .with("request", Type::object(REQUEST_TYPE))
            .with("authorizer", authorizer)
            .with("authorizer.requestResource", check);
        if !self.without_namespace {
            env = env.with("namespaceObject", Type::object(NAMESPACE_TYPE));
        }
        if let Some(params) = &self.params {
            env = env.with("params", params.clone());
        }
        if self.variables.is_some() {
            env = env.with("variables", Type::object(VARIABLES_TYPE));
        }
        if self.constructors { env.with_constructors() } else { env }
    }

    /// Compiles an expression that must evaluate to one of the `wanted` types.
    ///
    /// # Errors
    /// The detail for an `Invalid value` field error.
    pub fn compile(&self, expression: &str, wanted: &[Type]) -> Result<Program, String> {
        let program = Program::compile(&self.env(), expression)
            .map_err(|e| format!("compilation failed: {e}"))?;
        let found = program.result_type();
        if wanted.is_empty() || wanted.contains(found) || *found == Type::Dyn {
            return Ok(program);
        }
        match wanted {
            [one] => Err(format!("must evaluate to {one}")),
            many => {
                let many: Vec<String> = many.iter().map(ToString::to_string).collect();
                Err(format!("must evaluate to one of [{}]", many.join(" ")))
            }
        }
    }

    /// Compiles and declares variables in order. Each can reference the earlier ones.
    pub fn declare(&mut self, variables: &[(String, String)]) -> Vec<Declared> {
        self.variables = Some(BTreeMap::new());
        let mut all = Vec::with_capacity(variables.len());
        for (name, expression) in variables {
            let program = self.compile(expression, &[]);
            let ty = program.as_ref().map_or(Type::Dyn, |p| p.result_type().clone());
            self.variables.get_or_insert_default().insert(name.clone(), ty);
            all.push((name.clone(), program));
        }
        all
    }
}

/// A name with its compiled expression or compile error.
pub type Declared = (String, Result<Program, String>);

/// The type of a built-in kind.
pub fn kind_type(group: &str, version: &str, kind: &str) -> Option<Type> {
    let id = schema::builtin().id_of_kind(group, version, kind)?;
    Some(Type::object(&schema::builtin().get(id).name))
}
