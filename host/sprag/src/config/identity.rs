//! `[oidc]`: an identity provider whose tokens the HTTP API takes beside its own.

use std::{net::IpAddr, path::Path};

use sprag_console::{Role, oidc::Settings};

use super::{
    keys::{Kind, Section, key, optional, required},
    parse::{DECLARED, authorities},
    read::{self, Table},
};

pub(crate) static OIDC: Section = Section {
    doc: "OpenID Connect authentication for the HTTP API, in addition to Sprag's own tokens.",
    keys: &[
        required(
            "issuer",
            Kind::Text,
            "\"https://login.example.com/realms/ops\"",
            "Issuer URL, exactly as in the `iss` claim. Signing keys are discovered from it.",
        ),
        required("audience", Kind::Texts, "[\"sprag\"]", "Accepted values of the `aud` claim."),
        key("name_claim", Kind::Text, "\"sub\"", "Claim that names the user in the audit log, as `oidc:NAME`."),
        key(
            "role_claim",
            Kind::Text,
            "\"roles\"",
            "Claim with the roles, as an array or space-separated string. Use dots for nested claims: \
             realm_access.roles.",
        ),
        optional("reader", Kind::Texts, "[\"staff\"]", "Values of `role_claim` that grant the reader role."),
        optional("operator", Kind::Texts, "[\"ops\"]", "Values that grant the operator role."),
        optional(
            "owner",
            Kind::Texts,
            "[\"sprag-admin\"]",
            "Values that grant the owner role. Tokens without any role are rejected.",
        ),
        optional(
            "endpoint_claim",
            Kind::Text,
            "\"sprag_endpoint\"",
            "Claim that restricts a token to one endpoint, or `*` for all. If set, tokens must have it. Default: \
             no restriction.",
        ),
        key(
            "clock_skew",
            Kind::Duration("0s", "5m"),
            "\"1m\"",
            "Tolerated clock difference between the provider and this host.",
        ),
        optional(
            "ca_files",
            Kind::Texts,
            "[\"ca.pem\"]",
            "PEM files with CA certificates to trust in addition to the system's.",
        ),
    ],
    later: &["client_id"],
};

pub(super) fn read_oidc(table: &Table<'_, '_>, base: &Path) -> Option<Settings> {
    let values = |name: &str| -> Vec<String> {
        table.texts(name).unwrap_or_default().into_iter().map(|(value, _)| value).collect()
    };
    let roles = [(Role::Reader, "reader"), (Role::Operator, "operator"), (Role::Owner, "owner")];
    let roles: Vec<(Role, Vec<String>)> = roles.into_iter().map(|(role, name)| (role, values(name))).collect();
    let audience = values("audience");
    let issuer = table.text("issuer");
    if let Some(issuer) = issuer.as_ref().filter(|issuer| !is_safe(issuer)) {
        let text = format!("`issuer` in [oidc]: {issuer:?} is not an HTTPS URL; HTTP is allowed only on loopback");
        table.source.found(table.span_of("issuer"), read::BAD_VALUE, text);
    }
    if table.has("audience") && audience.is_empty() {
        let text = "`audience` in [oidc] is empty; list the `aud` values of tokens issued for Sprag";
        table.source.found(table.span_of("audience"), read::BAD_VALUE, text);
    }
    if roles.iter().all(|(_, values)| values.is_empty()) {
        let text = "[oidc] grants no roles; list values of `role_claim` in `reader`, `operator` or `owner`";
        table.source.found(table.span(), read::MISSING, text);
    }
    Some(Settings {
        issuer: issuer?,
        audience,
        name_claim: table.text("name_claim").expect(DECLARED),
        role_claim: table.text("role_claim").expect(DECLARED),
        roles,
        endpoint_claim: table.text("endpoint_claim"),
        clock_skew: table.duration("clock_skew").expect(DECLARED),
        authorities: authorities(table, base),
    })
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
    use std::time::Duration;

    use super::{super::parse::parse, *};

    #[test]
    fn a_provider_is_read() {
        let text = "[oidc]\nissuer = \"https://login.example.com/\"\naudience = [\"sprag\"]\noperator = [\"ops\", \"night\"]\nauthorities = [\"a.pem\"]\n";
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
            ("owner = ", "clock_skew = \"1h\"\nowner = ", "is not between 0s and 5m"),
        ] {
            let text = format!("[oidc]\n{}", right.replace(from, to));
            let said = parse(&text, Path::new(".")).map_or_else(|findings| format!("{findings:?}"), |_| String::new());
            assert!(said.contains(problem) && said.is_empty() == problem.is_empty(), "{to}: {said}");
        }
    }
}
