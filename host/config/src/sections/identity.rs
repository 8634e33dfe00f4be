//! `[oidc]`: an identity provider whose tokens the HTTP API accepts.

use std::{net::IpAddr, num::NonZeroU32, path::PathBuf, time::Duration};

use schemars::JsonSchema;
use serde::Deserialize;
use serde_json::json;
use sprag_core::ids::EntityName;
use sprag_server::{
    access::Role,
    oidc::{Application, Settings},
};

use crate::{
    document::{MISSING, Node},
    schema::duration,
};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct OidcSection {
    /// Issuer URL, exactly as in the `iss` claim. Signing keys are discovered from it.
    #[schemars(example = &"https://login.example.com/realms/ops")]
    issuer: String,
    /// Accepted values of the `aud` claim.
    #[schemars(length(min = 1), example = ["sprag"])]
    audience: Vec<String>,
    /// Claim that names the user in the audit log, as `oidc:NAME`.
    #[schemars(extend("default" = "sub"))]
    name_claim: String,
    /// Claim with the roles, as an array or space-separated string. Use dots for nested claims: realm_access.roles.
    #[schemars(extend("default" = "roles"))]
    role_claim: String,
    /// Values of `role_claim` that grant the reader role.
    #[schemars(example = ["staff"])]
    reader: Vec<String>,
    /// Values that grant the operator role.
    #[schemars(example = ["ops"])]
    operator: Vec<String>,
    /// Values that grant the deployer role.
    #[schemars(example = ["release-pipeline"])]
    deployer: Vec<String>,
    /// Values that grant the owner role. Tokens without any role are rejected.
    #[schemars(example = ["sprag-admin"])]
    owner: Vec<String>,
    /// Grants the app role to tokens that have none of the other roles. A token that matches several entries gets all
    /// their entities and the lowest rate. Default: none.
    #[schemars(example = json!([{ "values": ["storefront"], "entities": ["orders"] }]))]
    app: Vec<AppSection>,
    /// Claim that restricts a token to one endpoint, or `*` for all. If set, all tokens except those with the app role
    /// must have it. Default: no restriction.
    #[schemars(example = &"sprag_endpoint")]
    endpoint_claim: Option<String>,
    /// Tolerated clock difference between the provider and this host.
    #[schemars(transform = duration("0s", "5m"), extend("default" = "1m"))]
    clock_skew: Duration,
    /// PEM files with CA certificates to trust in addition to the system's.
    #[schemars(example = ["ca.pem"])]
    ca_files: Vec<PathBuf>,
}

#[derive(Deserialize, JsonSchema)]
struct AppSection {
    /// Values of `role_claim` that grant access to `entities`.
    #[schemars(length(min = 1), example = ["storefront"])]
    values: Vec<String>,
    /// Queues and topics that the token can send to and call, and whose endpoints it can query.
    #[schemars(length(min = 1), example = ["orders"])]
    entities: Vec<EntityName>,
    /// Requests per second for each value of `name_claim`. Default: unlimited.
    #[schemars(range(min = 1, max = 1_000_000), example = 500)]
    rate: Option<u32>,
}

impl OidcSection {
    pub(crate) fn resolve(self, node: &Node<'_>) -> Settings {
        let Self { issuer, audience, name_claim, role_claim, endpoint_claim, clock_skew, .. } = self;
        if !is_safe(&issuer) {
            let text = format!("`issuer` in [oidc]: {issuer:?} is not an HTTPS URL; HTTP is allowed only on loopback");
            node.reject("issuer", text);
        }
        let roles = vec![
            (Role::Reader, self.reader),
            (Role::Operator, self.operator),
            (Role::Deployer, self.deployer),
            (Role::Owner, self.owner),
        ];
        let applications = Vec::from_iter(self.app.into_iter().map(|AppSection { values, entities, rate }| {
            Application { values, entities, rate: rate.and_then(NonZeroU32::new) }
        }));
        if applications.is_empty() && roles.iter().all(|(_, values)| values.is_empty()) {
            let text = "[oidc] grants no roles; list values of `role_claim` in `reader`, `operator`, `deployer`, \
                        `owner` or `app`";
            node.report(MISSING, text);
        }
        let authorities = node.document.paths(&self.ca_files);
        Settings {
            issuer,
            audience,
            name_claim,
            role_claim,
            roles,
            applications,
            endpoint_claim,
            clock_skew,
            authorities,
        }
    }
}

/// Who can change the answers can sign tokens.
fn is_safe(issuer: &str) -> bool {
    if let Some(rest) = issuer.strip_prefix("https://") {
        return !rest.is_empty() && !issuer.contains(['?', '#', ' ']);
    }
    let Some(rest) = issuer.strip_prefix("http://") else { return false };
    let authority = rest.split('/').next().unwrap_or_default();
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::parse::parse;

    #[test]
    fn a_provider_is_read() {
        let text = "[oidc]\nissuer = \"https://login.example.com/\"\naudience = [\"sprag\"]\noperator = [\"ops\", \"night\"]\nca_files = [\"a.pem\"]\n";
        let config = parse(text, Path::new("/etc/sprag")).expect("it is right");
        let oidc = config.oidc.expect("a provider");
        assert_eq!((oidc.name_claim.as_str(), oidc.role_claim.as_str()), ("sub", "roles"));
        assert_eq!(oidc.roles[1], (Role::Operator, vec!["ops".to_owned(), "night".to_owned()]));
        assert_eq!((oidc.clock_skew, oidc.endpoint_claim), (Duration::from_secs(60), None));
        assert_eq!(oidc.authorities, [Path::new("/etc/sprag/a.pem")]);
        assert!(parse("", Path::new(".")).expect("nothing is wrong").oidc.is_none());
    }

    #[test]
    fn what_would_let_the_wrong_ones_in_is_refused() {
        let right = "issuer = \"https://login.example.com\"\naudience = [\"sprag\"]\nowner = [\"a\"]\n";
        for (from, to, problem) in [
            ("https:", "http:", "is not an HTTPS URL"),
            ("https://login", "https://localhost@login", ""),
            ("https://login.example.com", "http://127.0.0.1.example.com:80", "is not an HTTPS URL"),
            ("https://login.example.com", "http://localhost:9000/realm", ""),
            ("https://login.example.com", "http://[::1]:9000", ""),
            ("[\"sprag\"]", "[]", "is empty"),
            ("audience = [\"sprag\"]\n", "", "needs `audience`"),
            ("owner = [\"a\"]", "", "grants no roles"),
            ("owner = ", "deployer = ", ""),
            ("owner = [\"a\"]", "app = [{ values = [\"a\"], entities = [\"q\"] }]", ""),
            ("owner = [\"a\"]", "app = [{ values = [\"a\"], entities = [] }]", "is empty"),
            ("owner = [\"a\"]", "app = [{ values = [\"a\"] }]", "needs `entities`"),
            ("owner = ", "clock_skew = \"1h\"\nowner = ", "is not between 0s and 5m"),
        ] {
            let text = format!("[oidc]\n{}", right.replace(from, to));
            let said = parse(&text, Path::new(".")).map_or_else(|findings| format!("{findings:?}"), |_| String::new());
            assert!(said.contains(problem) && said.is_empty() == problem.is_empty(), "{to}: {said}");
        }
    }
}
