//! Finds the subschemas that a schema uses, and checks their references and their size before the schema is compiled.

use std::collections::HashMap;
use std::ptr;

use jsonschema::Draft;
use serde_json::{Map, Value};

use crate::keywords::{self, Applicator, REFERENCES};
use crate::metered::timed;
use crate::resources::{LOCATION_BYTES_MAX, Located, Resolved, Resources};

const SUBSCHEMAS_MAX: usize = 32_768;
/// The validator's memory during compilation can grow with the square of this number.
const TARGETS_MAX: usize = 2048;
/// The maximum number of subschemas that apply to one field after references are expanded.
const EXPANSION_MAX: usize = 10_000;
/// The maximum nesting of those subschemas.
pub(crate) const DEPTH_MAX: usize = 32;
/// The validator evaluates the subschemas next to an `unevaluated…` keyword up to this many times.
const UNEVALUATED_FACTOR: usize = 3;

/// A schema, or a part of it that is itself a schema. It is listed once for each dynamic scope in which it is used.
pub(crate) struct Subschema<'a> {
    pub(crate) located: Located<'a>,
    /// The resources with dynamic anchors through which the validation arrives here.
    scope: Vec<usize>,
    /// The indexes of the subschemas in its keywords, in the order of the keywords.
    pub(crate) children: Vec<usize>,
    /// The indexes of the subschemas that apply to the same field as this one.
    pub(crate) in_place: Vec<usize>,
    pub(crate) references: Vec<Link>,
    /// Whether a reference leads here, or the draft changes here.
    pub(crate) is_target: bool,
}

/// The target of a reference.
pub(crate) enum Link {
    Local(usize),
    Metaschema(String),
}

/// Returns the subschemas that can apply to a value, starting with the root, or the reason why the schema is not supported.
pub(crate) fn check(schema: &Value) -> Result<Vec<Subschema<'_>>, String> {
    let resources = Resources::new(schema);
    let mut collector = Collector {
        resources: &resources,
        all: Vec::new(),
        indexes: HashMap::new(),
    };
    collector.add(resources.root.clone(), Vec::new(), true)?;
    let mut at = 0;
    while at < collector.all.len() {
        collector.add_children(at)?;
        collector.add_references(at)?;
        at += 1;
    }
    let all = collector.all;
    let targets = all.iter().filter(|one| one.is_target).count();
    // Earlier releases limited only the number of subschemas, and their stored schemas must compile.
    if targets > TARGETS_MAX && all.len() > 2 * TARGETS_MAX {
        return Err(format!(
            "the references of a schema may have at most {TARGETS_MAX} different targets"
        ));
    }
    let mut expansions = vec![Expansion::Unvisited; all.len()];
    for at in 0..all.len() {
        expand(&all, at, 0, &mut expansions)?;
    }
    Ok(all)
}

struct Collector<'r, 'a> {
    resources: &'r Resources<'a>,
    all: Vec<Subschema<'a>>,
    indexes: HashMap<(*const Value, Vec<usize>), usize>,
}

impl<'a> Collector<'_, 'a> {
    /// Returns the index of a subschema, which is added if it is new.
    fn add(
        &mut self,
        located: Located<'a>,
        mut scope: Vec<usize>,
        is_target: bool,
    ) -> Result<usize, String> {
        let Located {
            pointer, resource, ..
        } = timed(&located);
        if self.resources.has_dynamic_anchor(*resource) && !scope.contains(resource) {
            scope.push(*resource);
        }
        let key = (ptr::from_ref(located.value), scope.clone());
        if let Some(&at) = self.indexes.get(&key) {
            self.all[at].is_target |= is_target;
            return Ok(at);
        }
        let why = if self.all.len() == SUBSCHEMAS_MAX {
            format!("a schema may use at most {SUBSCHEMAS_MAX} subschemas")
        } else if pointer.len() > LOCATION_BYTES_MAX {
            format!("the location of a subschema may have at most {LOCATION_BYTES_MAX} bytes")
        } else if scope.len() > DEPTH_MAX {
            format!(
                "`{pointer}`: resources with dynamic anchors may be nested at most {DEPTH_MAX} deep"
            )
        } else if located.draft == Draft::Unknown {
            format!(
                "`{pointer}`: `$schema` must name one of the drafts 4, 6, 7, 2019-09 and 2020-12"
            )
        } else {
            self.indexes.insert(key, self.all.len());
            self.all.push(Subschema {
                located,
                scope,
                children: Vec::new(),
                in_place: Vec::new(),
                references: Vec::new(),
                is_target,
            });
            return Ok(self.all.len() - 1);
        };
        Err(why)
    }

    fn add_children(&mut self, at: usize) -> Result<(), String> {
        let parent = self.all[at].located.clone();
        for (keyword, operand) in keywords::constraints(parent.value, parent.draft) {
            let Some(applicator) = Applicator::of(keyword) else {
                continue;
            };
            for (suffix, value) in applicator.children(operand) {
                let path = format!("/{keyword}{suffix}");
                let child = self.resources.descend(&parent, &path, value);
                let changes_draft = child.draft != parent.draft;
                let index = self.add(child, self.all[at].scope.clone(), changes_draft)?;
                self.all[at].children.push(index);
                self.all[at]
                    .in_place
                    .extend(applicator.is_in_place.then_some(index));
            }
        }
        Ok(())
    }

    fn add_references(&mut self, at: usize) -> Result<(), String> {
        for keyword in REFERENCES {
            let Subschema { located, scope, .. } = &self.all[at];
            let Some(operand) = located.value.get(keyword) else {
                continue;
            };
            let fail = |why: &str| format!("`{}/{keyword}`: {why}", located.pointer);
            let reference = operand
                .as_str()
                .ok_or_else(|| fail("a reference must be a string"))?;
            let dynamic: &[usize] = if keyword == "$ref" { &[] } else { scope };
            let resolved = self.resources.resolve(located, reference, dynamic);
            let link = match resolved.map_err(|why| fail(&why))? {
                Resolved::Metaschema(uri) => Link::Metaschema(uri),
                Resolved::Local(target)
                    if target.value.is_object() || target.value.is_boolean() =>
                {
                    let scope = scope.clone();
                    let index = self.add(target, scope, true)?;
                    self.all[at].in_place.push(index);
                    Link::Local(index)
                }
                Resolved::Local(_) => {
                    return Err(fail(&format!(
                        "the target of `{reference}` is not a schema"
                    )));
                }
            };
            self.all[at].references.push(link);
        }
        Ok(())
    }
}

impl<'a> Subschema<'a> {
    /// Returns the keywords that constrain the value, except for references.
    pub(crate) fn constraints(&self) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        keywords::constraints(self.located.value, self.located.draft)
    }

    /// Copies the constraints, with each subschema in them replaced.
    pub(crate) fn copy(&self, mut new: impl FnMut(&Value) -> Value) -> Map<String, Value> {
        let copies = self.constraints().map(|(keyword, operand)| {
            let copy = match Applicator::of(keyword) {
                Some(applicator) => applicator.replace(operand, &mut new),
                None => operand.clone(),
            };
            (keyword.clone(), copy)
        });
        copies.collect()
    }
}

#[derive(Clone, Copy)]
enum Expansion {
    Unvisited,
    InProgress,
    Done { count: usize, depth: usize },
}

/// Returns the number and the depth of the subschemas that a subschema applies to one field.
fn expand(
    all: &[Subschema<'_>],
    at: usize,
    level: usize,
    expansions: &mut [Expansion],
) -> Result<(usize, usize), String> {
    let Located { pointer, value, .. } = &all[at].located;
    let too_deep = || {
        format!("`{pointer}`: references and combinators may be nested at most {DEPTH_MAX} deep")
    };
    match expansions[at] {
        Expansion::Done { count, depth } => return Ok((count, depth)),
        Expansion::InProgress => {
            return Err(format!(
                "`{pointer}` refers to itself without descending into a property or an item"
            ));
        }
        Expansion::Unvisited if level > DEPTH_MAX => return Err(too_deep()),
        Expansion::Unvisited => expansions[at] = Expansion::InProgress,
    }
    let (mut count, mut depth) = (1, 0);
    for child in &all[at].in_place {
        let (child_count, child_depth) = expand(all, *child, level + 1, expansions)?;
        count += child_count;
        depth = depth.max(child_depth + 1);
    }
    if !value["unevaluatedProperties"].is_null() || !value["unevaluatedItems"].is_null() {
        count *= UNEVALUATED_FACTOR;
    }
    if depth > DEPTH_MAX {
        return Err(too_deep());
    }
    if count > EXPANSION_MAX {
        return Err(format!(
            "`{pointer}` expands to more than {EXPANSION_MAX} subschemas for one field"
        ));
    }
    expansions[at] = Expansion::Done { count, depth };
    Ok((count, depth))
}
