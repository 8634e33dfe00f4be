//! What each preset knows about its provider's events. `verify` has the signature schemes.

use std::time::Duration;

const HOUR: Duration = Duration::from_secs(3_600);
const DAY: Duration = Duration::from_secs(24 * 3_600);

pub(super) struct Preset {
    /// The provider's name in warnings.
    pub provider: &'static str,
    pub type_from: &'static [&'static str],
    pub id_from: &'static [&'static str],
    pub session_from: &'static [&'static str],
    /// `session_from` applies only to a destination that requires sessions. For other destinations, the messages have
    /// no session.
    pub is_session_optional: bool,
    pub correlation_from: &'static [&'static str],
    pub test_type: Option<&'static str>,
    pub variant_prefix: Option<&'static str>,
    /// Whether events have a `livemode` member.
    pub has_livemode: bool,
    /// Request headers that handlers always receive.
    pub headers: &'static [&'static str],
    pub redact: &'static [&'static str],
    pub handshakes: &'static [PresetHandshake],
    pub accepted_body: Option<&'static str>,
    pub rejected_status: Option<u16>,
    /// How long after an event it can be redelivered, automatically or by hand.
    pub redelivery_period: Duration,
    /// The provider's limit on a body in MB, if it documents one.
    pub max_body_megabytes: Option<usize>,
}

/// A POST request.
pub(super) struct PresetHandshake {
    pub when: &'static str,
    pub is_signed: bool,
    pub body: &'static str,
}

pub(super) const CUSTOM: Preset = Preset {
    provider: "a provider",
    type_from: &[],
    id_from: &[],
    session_from: &[],
    is_session_optional: false,
    correlation_from: &[],
    test_type: None,
    variant_prefix: None,
    has_livemode: false,
    headers: &[],
    redact: &[],
    handshakes: &[],
    accepted_body: None,
    rejected_status: None,
    // Standard Webhooks suggests retries for about this long.
    redelivery_period: DAY.saturating_mul(3),
    max_body_megabytes: None,
};

pub(super) const STANDARD_WEBHOOKS: Preset =
    Preset { type_from: &["json:/type"], id_from: &["header:webhook-id"], ..CUSTOM };

pub(super) const SVIX: Preset = Preset { id_from: &["header:svix-id"], ..STANDARD_WEBHOOKS };

pub(super) const STRIPE: Preset = Preset {
    provider: "Stripe",
    type_from: &["json:/type"],
    id_from: &["json:/id"],
    session_from: &[
        "json:/data/object/customer",
        "json:/data/object/customer_account",
        // A detached payment method.
        "json:/data/previous_attributes/customer",
        // The customer itself, or an object that belongs to none.
        "json:/data/object/id",
        // A thin event.
        "json:/related_object/id",
        // An object that exists once, such as the balance.
        "json:/data/object/object",
    ],
    is_session_optional: true,
    // The thin twin of `invoice.paid` is `v1.invoice.paid`.
    variant_prefix: Some("v1."),
    has_livemode: true,
    // Retries end after 3 days, but Stripe's CLI can resend an event for 30.
    redelivery_period: DAY.saturating_mul(30),
    ..CUSTOM
};

pub(super) const GITHUB: Preset = Preset {
    provider: "GitHub",
    type_from: &["text:{header:X-GitHub-Event}.{json:/action}", "header:X-GitHub-Event"],
    id_from: &["header:X-GitHub-Delivery"],
    session_from: &["json:/repository/id", "json:/organization/id", "json:/installation/id", "json:/sender/id"],
    is_session_optional: true,
    test_type: Some("ping"),
    max_body_megabytes: Some(25),
    ..CUSTOM
};

pub(super) const GITLAB: Preset = Preset {
    provider: "GitLab",
    type_from: &[
        "text:{json:/object_kind}.{json:/object_attributes/action}",
        "json:/object_kind",
        // Group, member and system hooks.
        "json:/event_name",
        "header:X-Gitlab-Event",
    ],
    // Not X-Gitlab-Event-UUID, which the webhooks that one webhook causes share. GitLab before 17.4 sends
    // neither of these headers.
    id_from: &["header:webhook-id", "header:Idempotency-Key", "body-hash"],
    session_from: &[
        "json:/project/id",
        "json:/project_id",
        "json:/object_attributes/project_id",
        "json:/project/path_with_namespace",
        "text:group-{json:/group_id}",
        "text:group-{json:/object_attributes/group_id}",
        "text:user-{json:/user_id}",
    ],
    correlation_from: &["header:X-Gitlab-Event-UUID"],
    // The API lists, and can resend, the requests of the last 7 days.
    redelivery_period: DAY.saturating_mul(7),
    max_body_megabytes: Some(25),
    ..CUSTOM
};

/// The headers without `X-` belong to Shopify's Events subscriptions.
pub(super) const SHOPIFY: Preset = Preset {
    provider: "Shopify",
    type_from: &[
        "header:X-Shopify-Topic",
        "text:{header:Shopify-Topic}.{header:Shopify-Action}",
        "header:Shopify-Topic",
    ],
    // Not the event id, which the webhooks for several topics share.
    id_from: &["header:X-Shopify-Webhook-Id", "header:Shopify-Webhook-Id"],
    session_from: &[
        "header:Shopify-Resource-Id",
        "json:/order_id",
        "json:/order_edit/order_id",
        "json:/id",
        "json:/customer/id",
        "json:/customer_id",
        "json:/inventory_item_id",
        "header:X-Shopify-Shop-Domain",
        "header:Shopify-Shop-Domain",
    ],
    correlation_from: &["header:X-Shopify-Event-Id", "header:Shopify-Event-Id"],
    headers: &[
        "X-Shopify-Shop-Domain",
        "X-Shopify-API-Version",
        "X-Shopify-Triggered-At",
        "Shopify-Shop-Domain",
        "Shopify-API-Version",
        "Shopify-Triggered-At",
    ],
    // Shopify's app review sends a wrong signature, and requires this status.
    rejected_status: Some(401),
    redelivery_period: HOUR.saturating_mul(4),
    ..CUSTOM
};

pub(super) const SLACK: Preset = Preset {
    provider: "Slack",
    type_from: &["form:command", "json:/event/type", "json:/type"],
    // `view_closed` and `app_rate_limited` have no id.
    id_from: &["json:/event_id", "form:trigger_id", "json:/trigger_id", "body-hash"],
    // An app that is installed for a whole organisation gets no `team`.
    session_from: &[
        "form:team_id",
        "json:/team_id",
        "json:/team/id",
        "json:/user/team_id",
        "form:enterprise_id",
        "json:/enterprise_id",
        "json:/enterprise/id",
    ],
    // The deprecated verification token, which some apps still accept as proof.
    redact: &["form:token", "json:/token"],
    handshakes: &[
        PresetHandshake { when: "form:ssl_check == 1", is_signed: false, body: "" },
        PresetHandshake { when: "json:/type == url_verification", is_signed: true, body: "{json:/challenge}" },
    ],
    // Slack shows any other body to the user of a command, and takes it for an error in a modal.
    accepted_body: Some(""),
    rejected_status: Some(401),
    // With "Delayed Events", 24 hourly retries follow the first three.
    redelivery_period: HOUR.saturating_mul(25),
    ..CUSTOM
};
