//! Transactions, settings and users: what the fake does itself, since the statements for it differ or have no counterpart.

use super::NO_TRANSACTION;

use super::{
    protocol::Writer,
    session::{Refusal, Session},
};

impl Session {
    /// A batch of statements that are all of these. False: its first is none.
    pub(super) async fn controls(&mut self, text: &str, out: &mut Writer) -> Result<bool, Refusal> {
        for (n, statement) in text.split("; ").enumerate() {
            let known = self.control(statement, out).await?;
            if !known && n == 0 {
                return Ok(false);
            }
            if !known {
                return Err(format!("{statement:?} is not known in a batch").into());
            }
        }
        Ok(true)
    }

    async fn control(&mut self, text: &str, out: &mut Writer) -> Result<bool, Refusal> {
        if let Some(milliseconds) = text.strip_prefix("SET LOCK_TIMEOUT ") {
            self.user.lock_timeout = milliseconds.parse().map_err(|_| "a time-out is a number".to_owned())?;
            self.plain(&format!("SET lock_timeout = {}", self.user.lock_timeout)).await?;
            return Ok(true);
        }
        if let Some((_, dropped)) = text.strip_prefix("IF ").and_then(|text| text.split_once("') IS NOT NULL DROP ")) {
            self.plain(&format!("DROP {}", dropped.replacen(' ', " IF EXISTS ", 1).replace(['[', ']'], "\""))).await?;
            return Ok(true);
        }
        match text {
            "SET TRANSACTION ISOLATION LEVEL READ COMMITTED" | "SET NOCOUNT OFF" => {}
            "SET XACT_ABORT OFF" | "SET QUOTED_IDENTIFIER ON" | "DECLARE @cookie varbinary(8000)" => {}
            "BEGIN TRANSACTION" if self.transaction == 0 => {
                self.plain("BEGIN").await?;
                (self.transaction, self.numbers) = (self.numbers, self.numbers + 1);
                out.transaction(8, self.transaction);
            }
            "COMMIT TRANSACTION" if self.failed => {
                return Err(Refusal(3930, "die Transaktion kann nicht best\u{e4}tigt werden".to_owned()));
            }
            "COMMIT TRANSACTION" if self.transaction != 0 => {
                self.end("COMMIT").await?;
                out.transaction(9, self.transaction);
                self.transaction = 0;
            }
            "ROLLBACK TRANSACTION" | "ROLLBACK TRANSACTION run" if self.transaction == 0 => {
                return Err(Refusal(NO_TRANSACTION, "es gibt keine Transaktion".to_owned()));
            }
            "ROLLBACK TRANSACTION" => {
                self.end("ROLLBACK").await?;
                out.transaction(10, self.transaction);
                (self.transaction, self.failed, self.is_doomed) = (0, false, false);
            }
            "SAVE TRANSACTION run" if self.transaction != 0 && !self.failed => self.plain("SAVEPOINT run").await?,
            "ROLLBACK TRANSACTION run" if self.is_doomed => {
                return Err(Refusal(3931, "die Transaktion kann nur als Ganzes zur\u{fc}ckgesetzt werden".to_owned()));
            }
            "ROLLBACK TRANSACTION run" => {
                self.plain("ROLLBACK TO SAVEPOINT run").await?;
                self.failed = false;
            }
            "SELECT @@TRANCOUNT" => self.tell(&format!("SELECT {}", i32::from(self.transaction != 0)), out).await?,
            other => return self.becomes(other, out).await,
        }
        Ok(true)
    }

    /// Ends the transaction. What was set within it stays set here, unlike there.
    pub(super) async fn end(&self, how: &str) -> Result<(), Refusal> {
        self.plain(how).await?;
        if self.user.cookie.is_none() {
            self.plain("RESET ROLE").await?;
        }
        self.plain(&format!("SET lock_timeout = {}", self.user.lock_timeout)).await
    }
}
