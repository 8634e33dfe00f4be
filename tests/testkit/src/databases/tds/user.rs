//! Who a session acts as: its login's user, or one that it became and can leave with the cookie alone.

use std::{
    collections::hash_map::RandomState,
    hash::{BuildHasher as _, Hasher as _},
};

use super::NO_NUMBER;

use super::{
    protocol::Writer,
    session::{Refusal, Session},
};

#[derive(Default)]
pub(super) struct User {
    /// What it takes to become oneself again.
    pub(super) cookie: Option<String>,
    given: String,
    pub(super) lock_timeout: u32,
}

impl Session {
    /// Statements about users. False: it is none.
    pub(super) async fn becomes(&mut self, text: &str, out: &mut Writer) -> Result<bool, Refusal> {
        if !self.shared.has_users && ["EXECUTE AS", "REVERT"].iter().any(|start| text.starts_with(start)) {
            return Err(Refusal(NO_NUMBER, "'EXECUTE AS' wird nicht unterst\u{fc}tzt".to_owned()));
        }
        let role =
            text.strip_prefix("EXECUTE AS USER = N'").and_then(|rest| rest.strip_suffix("' WITH COOKIE INTO @cookie"));
        if let Some(role) = role {
            self.become_other(&role.replace("''", "'")).await?;
            return Ok(true);
        }
        if let Some(cookie) = text.strip_prefix("SET @cookie = 0x") {
            self.user.given = cookie.to_owned();
            return Ok(true);
        }
        match text {
            "EXECUTE AS CALLER" => {}
            "REVERT WITH COOKIE = @cookie" => {
                if self.user.cookie.as_deref() != Some(self.user.given.as_str()) {
                    return Err(Refusal(15590, "das Cookie ist ein anderes".to_owned()));
                }
                self.plain("RESET ROLE").await?;
                self.user.cookie = None;
            }
            "SELECT @cookie, USER_NAME()" => {
                let cookie = self.user.cookie.clone().unwrap_or_default();
                self.tell(&format!("SELECT '\\x{cookie}'::bytea, current_user::text"), out).await?;
            }
            "SELECT USER_NAME()" => self.tell("SELECT current_user::text", out).await?,
            _ => return Ok(false),
        }
        Ok(true)
    }

    async fn become_other(&mut self, role: &str) -> Result<(), Refusal> {
        if self.user.cookie.is_some() {
            return Err(Refusal(15357, "es ist schon ein anderer".to_owned()));
        }
        let sql = format!("SET ROLE \"{}\"", role.replace('"', "\"\""));
        self.plain(&sql).await.map_err(|_| Refusal(15517, "den Benutzer gibt es nicht".to_owned()))?;
        self.user.cookie = Some(format!("{:016x}", RandomState::new().build_hasher().finish()));
        Ok(())
    }
}
