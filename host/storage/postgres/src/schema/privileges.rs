//! Keeps other roles away from Sprag's tables, sequences and functions, and reports those that have access.
//!
//! A new object loses the grants that default privileges gave it. The grants on existing objects are never revoked,
//! because the catalog does not record whether an operator made them on purpose.

use std::collections::BTreeSet;

use crate::{
    abandoned::MID_STATEMENT,
    connections::{Connection, OpenFault},
    driver::{ReadColumn as _, quoted},
    fault::Fault,
    options::OpenError,
};

/// The privilege for `pg_has_role` that allows `SET ROLE`. From PostgreSQL 16 on, membership alone does not.
pub(crate) const MAY_SET_ROLE: &str =
    "CASE WHEN current_setting('server_version_num')::int >= 160000 THEN 'SET' ELSE 'MEMBER' END";

/// A query for Sprag's objects on the search path.
pub(crate) struct Objects(String);

impl Objects {
    /// The objects that these scripts create, and the two tables of versions.
    pub(super) fn of(scripts: &[&'static str]) -> Self {
        let mut relations = BTreeSet::from(["sprag_schema", "sprag_migration"]);
        let mut functions = BTreeSet::new();
        let words = scripts.iter().flat_map(|script| script.split(|c: char| !c.is_ascii_alphanumeric() && c != '_'));
        let words: Vec<&str> = words.filter(|word| !word.is_empty() && *word != "schema").collect();
        for pair in words.windows(2).filter(|pair| pair[1].starts_with("sprag_")) {
            match pair[0] {
                "TABLE" | "SEQUENCE" => relations.insert(pair[1]),
                "FUNCTION" => functions.insert(pair[1]),
                _ => continue,
            };
        }
        let list = |names: BTreeSet<&str>| Vec::from_iter(names).join(",");
        let query = include_str!("objects.sql").trim_end();
        Self(query.replace("@relations@", &list(relations)).replace("@functions@", &list(functions)))
    }

    /// The statement that precedes the creation of objects, in the same transaction.
    pub(crate) fn note_existing(&self) -> String {
        format!(
            "DO $$ BEGIN PERFORM set_config('sprag.existing_objects', ARRAY(SELECT oid FROM ({}) AS objects)::text, true); \
             END $$;\n",
            self.0
        )
    }

    /// The statements that follow it. `store_user` gets a host's privileges, if another user runs them.
    pub(crate) fn restrict_new(&self, store_user: Option<&str>) -> String {
        let user = store_user.map(|user| format!("SET LOCAL sprag.store_user = {};\n", quoted(user)));
        let script = include_str!("restrict.sql").replace("@host_lock@", &MID_STATEMENT.to_string());
        format!("{}{}", user.unwrap_or_default(), script.replace("@objects@", &self.0))
    }

    /// Fails if the user lacks what every start or state commit needs. Returns a warning if it lacks anything else.
    pub(crate) async fn check_own_access(&self, connection: Connection<'_>) -> Result<Option<String>, OpenFault> {
        let sql = format!(
            "SELECT format('GRANT %s ON %s %s TO %I;', host_privileges, kind, string_agg(DISTINCT full_name, ', '), \
                 current_user), \
               bool_or(name IN ('sprag_schema', 'sprag_upgrade') AND privilege = 'SELECT' \
                 OR name IN ('sprag_advance_sequences', 'sprag_lock_state')) \
             FROM ({}) AS objects, unnest(string_to_array(host_privileges, ', ')) AS privilege \
             WHERE (name NOT IN ('sprag_schema', 'sprag_migration') OR privilege = 'SELECT') AND NOT CASE kind \
               WHEN 'TABLE' THEN has_table_privilege(oid, privilege) \
               WHEN 'SEQUENCE' THEN has_sequence_privilege(oid, privilege) \
               ELSE has_function_privilege(oid, privilege) END \
             GROUP BY kind, host_privileges ORDER BY kind DESC",
            self.0
        );
        let mut grants = Vec::new();
        let mut is_essential = false;
        for row in connection.rows(&sql, &[]).await? {
            grants.push(row.read::<String>(0)?);
            is_essential |= row.read::<bool>(1)?;
        }
        if grants.is_empty() {
            return Ok(None);
        }
        let error = OpenError::MissingGrants { statements: grants.join(" ") };
        if is_essential { Err(error.into()) } else { Ok(Some(error.to_string())) }
    }

    /// A warning for each way in which other roles have access. Leaves out superusers, the owner and the store's user.
    pub(crate) async fn exposure(&self, connection: Connection<'_>) -> Result<Vec<String>, Fault> {
        let may_use = format!("'USAGE, ' || {MAY_SET_ROLE}");
        let sql = include_str!("exposure.sql").replace("@may_use@", &may_use).replace("@objects@", &self.0);
        let mut warnings = Vec::new();
        for row in connection.rows(&sql, &[]).await? {
            let access = Access {
                role: row.read(0)?,
                origin: row.read(1)?,
                ability: row.read(2)?,
                objects: row.read(3)?,
                can_send: row.read(4)?,
                is_own: row.read(5)?,
                members: row.read(6)?,
            };
            warnings.extend(access.warning());
        }
        Ok(warnings)
    }
}

/// A row of `exposure.sql`. Names are quoted for SQL.
struct Access {
    role: String,
    /// `grant`, `owner` or `predefined`.
    origin: String,
    /// What the role can do to the tables. Empty if nothing.
    ability: String,
    /// For each kind of object, the role's objects as `REVOKE` names them.
    objects: Vec<String>,
    can_send: bool,
    /// The store's user has its own access through this role.
    is_own: bool,
    members: Vec<String>,
}

impl Access {
    fn warning(&self) -> Option<String> {
        let role = &self.role;
        let ability = match (self.ability.as_str(), self.can_send) {
            ("", false) => return None,
            ("", true) => "call sprag_send".to_owned(),
            (ability, false) => format!("{ability} Sprag's tables"),
            (ability, true) => format!("{ability} Sprag's tables and call sprag_send"),
        };
        let members = self.members.join(", ");
        if self.origin != "grant" || self.is_own {
            return (!members.is_empty()).then(|| {
                format!(
                    "{members} can {ability} through membership of {role}; unless that is intended, revoke the \
                     membership"
                )
            });
        }
        let who = match (role.as_str(), members.as_str()) {
            ("PUBLIC", _) => "every role (PUBLIC)".to_owned(),
            (_, "") => format!("the role {role}"),
            _ => format!("the role {role} and its members ({members})"),
        };
        let revoke = |objects: &String| format!("REVOKE ALL ON {objects} FROM {role} CASCADE;");
        let revokes: Vec<String> = self.objects.iter().map(revoke).collect();
        Some(format!("{who} can {ability}; unless that is intended, run as their owner: {}", revokes.join(" ")))
    }
}

/// The statements that create a temporary schema without the grants of default privileges.
pub(crate) fn create_private_schema(name: &str) -> String {
    let name = quoted(name);
    format!(
        "CREATE SCHEMA {name}; SET LOCAL sprag.schema = {name}; DO $$ DECLARE target text; BEGIN FOR target IN \
         SELECT DISTINCT CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END \
         FROM pg_namespace, aclexplode(nspacl) WHERE nspname = current_setting('sprag.schema') AND grantee <> nspowner \
         LOOP EXECUTE format('REVOKE ALL ON SCHEMA %I FROM %s', current_setting('sprag.schema'), target); END LOOP; END $$"
    )
}
