//! Reads from rustdoc's JSON what programs may rely on: paths, signatures, fields, variants and trait implementations.
//!
//! Types in signatures are compared by name. Values of constants, and auto traits of futures, are not compared.
#![allow(clippy::indexing_slicing, reason = "indexing JSON gives null, never a panic")]

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;

/// Generated items, which may gain fields, values and calls. The admin library re-exports them.
const GENERATED: [&str; 2] = ["ashlar_proto::v1::", "ashlar_admin::v1::"];
/// Traits that the compiler implements, and that are unstable or not promised.
const UNPROMISED: [&str; 6] =
    ["Freeze", "RefUnwindSafe", "StructuralPartialEq", "TrivialClone", "UnsafeUnpin", "UnwindSafe"];

/// The public items of some crates.
#[derive(Debug, Default)]
pub(super) struct PublicApi {
    /// The facts about the item at each path.
    pub(super) items: BTreeMap<String, BTreeSet<String>>,
    /// The name that each alias stands for.
    aliases: BTreeMap<String, String>,
}

impl PublicApi {
    /// Reads the first `promised` crates, with what they re-export from the others.
    pub(super) fn read(crates: &[Value], promised: usize) -> Self {
        let mut api = Self::default();
        for doc in crates.iter().take(promised) {
            let root = item(doc, &doc["root"]);
            api.visit(crates, doc, root, text(&root["name"]));
        }
        api
    }

    /// Whether a fact holds, under whichever names.
    pub(super) fn has(&self, path: &str, fact: &str) -> bool {
        let resolved = |fact: &str| -> String {
            let is_end = |letter: char| !letter.is_alphanumeric() && letter != '_';
            let resolve = |part: &str| {
                let word = part.trim_end_matches(is_end);
                part.replacen(word, self.aliases.get(word).map_or(word, String::as_str), 1)
            };
            fact.split_inclusive(is_end).map(resolve).collect()
        };
        self.items.get(path).is_some_and(|all| all.contains(fact) || all.contains(&resolved(fact)))
    }

    fn visit(&mut self, crates: &[Value], doc: &Value, found: &Value, path: &str) {
        match tagged(&found["inner"]) {
            ("module", module) => {
                for child in items(doc, &module["items"]) {
                    let import = &child["inner"]["use"];
                    let name =
                        text(if import.is_null() { &child["name"] } else { &import["name"] });
                    let inner = format!("{path}::{name}");
                    self.visit(
                        crates,
                        doc,
                        child,
                        if import["is_glob"] == true { path } else { &inner },
                    );
                }
            }
            ("use", import) => {
                let (doc, target) = imported(crates, doc, &import["id"]);
                if !target.is_null() && import["name"] != target["name"] {
                    self.aliases.insert(text(&import["name"]).into(), text(&target["name"]).into());
                }
                self.visit(crates, doc, target, path);
            }
            _ => {
                let mut facts = facts(doc, found);
                let is_generated = GENERATED.iter().any(|module| path.starts_with(module));
                facts.retain(|fact| !is_generated || !is_lost_by_growth(fact));
                self.items.entry(path.to_owned()).or_default().extend(facts);
            }
        }
    }
}

/// prost derives these traits only while all fields have them.
fn is_lost_by_growth(fact: &str) -> bool {
    fact.starts_with("only ") || ["impl Copy", "impl Eq", "impl Hash"].contains(&fact)
}

/// The target of a `use`, with its crate; null if that is not among `crates`.
fn imported<'a>(crates: &'a [Value], doc: &'a Value, id: &Value) -> (&'a Value, &'a Value) {
    let (local, path) = (item(doc, id), &doc["paths"][id.to_string()]["path"]);
    let foreign = crates.iter().filter(|_| local.is_null()).find_map(|other| {
        let mut paths = other["paths"].as_object()?.iter();
        let (id, _) = paths.find(|(_, it)| it["crate_id"] == 0 && it["path"] == *path)?;
        Some((other, &other["index"][id]))
    });
    foreign.unwrap_or((doc, local))
}

fn facts(doc: &Value, found: &Value) -> Vec<String> {
    let (kind, inner) = tagged(&found["inner"]);
    let head = format!("{kind} {}", show(doc, &inner["generics"])).trim_end().to_owned();
    let (shape, body) = tagged(&inner["kind"]);
    let members = match kind {
        "" => return vec!["re-export".to_owned()],
        "function" => return signature(doc, inner),
        "struct_field" => return vec![show(doc, inner)],
        "struct" | "variant" if shape == "tuple" => body,
        "struct" | "variant" => &body["fields"],
        "enum" => &inner["variants"],
        "trait" => &inner["items"],
        _ => return vec![format!("{head} {}", show(doc, &inner["type"]))],
    };
    let mut all = vec![head];
    let mut members: Vec<&Value> = items(doc, members).collect();
    let is_open = list(&found["attrs"]).any(|attribute| attribute == "non_exhaustive")
        || body["has_stripped_fields"] == true
        || members.iter().any(|member| member.is_null());
    if !is_open {
        // What a literal, a match or an implementation must name.
        let needed = members.iter().filter(|it| it["inner"]["function"]["has_body"] != true);
        let names: BTreeSet<String> = needed.map(|it| text(&it["name"]).to_owned()).collect();
        all.push(format!("only {{{}}}{}", joined(names), show(doc, &inner["bounds"])));
    }
    for block in items(doc, &inner["impls"]).map(|block| &block["inner"]["impl"]) {
        let name = show(doc, &block["trait"]);
        if name.is_empty() {
            members.extend(items(doc, &block["items"]));
        } else if block["blanket_impl"].is_null()
            && block["is_negative"] == false
            && !UNPROMISED.contains(&name.as_str())
        {
            all.push(format!("impl {name}"));
        }
    }
    for member in members.into_iter().filter(|member| !member.is_null()) {
        all.extend(
            facts(doc, member).iter().map(|fact| format!("{}: {fact}", text(&member["name"]))),
        );
    }
    all
}

fn signature(doc: &Value, function: &Value) -> Vec<String> {
    let mut header = function["header"].clone();
    header["abi"].take();
    // A function may become `const`, so that is a fact of its own.
    let constant = (header["is_const"].take() == true).then(|| "const".to_owned());
    let inputs = joined(list(&function["sig"]["inputs"]).map(|input| show(doc, &input[1])));
    let rest = joined(
        [&function["sig"]["output"], &header, &function["generics"]].map(|it| show(doc, it)),
    );
    constant.into_iter().chain([format!("fn({inputs}) -> ({rest})")]).collect()
}

/// A type or bound as text, without ids, and without whatever is empty or false.
fn show(doc: &Value, value: &Value) -> String {
    let field = |(key, value): (&String, &Value)| match (key.as_str(), show(doc, value)) {
        (_, shown) if shown.is_empty() || shown == "none" => String::new(),
        _ if *value == true => key.clone(),
        ("resolved_path" | "primitive" | "generic" | "type" | "args" | "trait", shown) => shown,
        ("angle_bracketed", shown) => format!("<{shown}>"),
        ("borrowed_ref", shown) => format!("&({shown})"),
        (_, shown) => format!("{key}({shown})"),
    };
    match value {
        Value::Null | Value::Bool(false) => String::new(),
        Value::String(text) => text.clone(),
        Value::Array(values) => joined(values.iter().map(|value| show(doc, value))),
        // The parameter behind an `impl Trait` repeats the argument's source text.
        _ if value["kind"]["type"]["is_synthetic"] == true => String::new(),
        Value::Object(fields) if fields.contains_key("id") => {
            let name = list(&doc["paths"][value["id"].to_string()]["path"]).last();
            text(name.unwrap_or(&value["path"])).to_owned() + &show(doc, &value["args"])
        }
        // Sorted here: the order of a map depends on the features of serde_json.
        Value::Object(fields) => joined(BTreeMap::from_iter(fields).into_iter().map(field)),
        _ => value.to_string(),
    }
}

fn joined(parts: impl IntoIterator<Item = String>) -> String {
    parts.into_iter().filter(|part| !part.is_empty()).collect::<Vec<_>>().join(", ")
}

/// The variant of a serialised enum, and its content.
fn tagged(value: &Value) -> (&str, &Value) {
    let first = value.as_object().and_then(|fields| fields.iter().next());
    first.map_or((text(value), &Value::Null), |(tag, content)| (tag, content))
}

fn item<'a>(doc: &'a Value, id: &Value) -> &'a Value {
    &doc["index"][id.to_string()]
}

fn items<'a>(doc: &'a Value, ids: &'a Value) -> impl Iterator<Item = &'a Value> {
    list(ids).map(|id| item(doc, id))
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}
