//! Moves money between accounts. The updates commit with the inbox record, so each transfer is booked once.

use serde::{Deserialize, Serialize};
use sprag_handler::{Failure, Handler, Message, Outgoing, Success, config, sql};

#[derive(Deserialize)]
struct Account {
    account: String,
    cents: i64,
}

#[derive(Deserialize, Serialize)]
struct Transfer {
    from: String,
    to: String,
    cents: i64,
}

struct Bank;

impl Handler for Bank {
    const EVENT_TYPES: &[&str] = &["AccountOpened", "TransferRequested"];

    fn handle(message: Message) -> Result<Success, Failure> {
        let name = config::get("database").unwrap_or_else(|| "embedded".to_owned());
        let bank = sql::Database::new(&name);
        match message.event_type.as_str() {
            "AccountOpened" => open(&bank, message.json()?),
            _ => transfer(&bank, message.json()?),
        }
    }
}

sprag_handler::export!(Bank);

fn open(bank: &sql::Database, Account { account, cents }: Account) -> Result<Success, Failure> {
    bank.execute("INSERT INTO account (name, cents) VALUES ($1, $2)", &[account.into(), cents.into()])?;
    Ok(Success::Done)
}

fn transfer(bank: &sql::Database, it: Transfer) -> Result<Success, Failure> {
    let Transfer { from, to, cents } = &it;
    let mut changes = [(from, -cents), (to, *cents)];
    // Locking accounts in a fixed order prevents deadlocks between transfers.
    changes.sort_by_key(|(account, _)| account.as_str());
    for (account, cents) in changes {
        let changed = bank
            .execute("UPDATE account SET cents = cents + $1 WHERE name = $2", &[cents.into(), account.as_str().into()]);
        match changed {
            Ok(0) => return Err(Failure::failed("no-account", format!("there is no account {account:?}"))),
            Ok(_) => {}
            // The balance would be negative. Failing also rolls back the other account's update.
            Err(sql::SqlError::Failed(failure)) if is_check(&failure.code) => {
                return Err(Failure::failed("no-funds", format!("account {account:?} has less than {} cents", -cents)));
            }
            Err(error) => return Err(error.into()),
        }
    }
    Outgoing::new("reports", "TransferBooked").json(&it)?.publish()?;
    Ok(Success::Done)
}

/// Recognises a CHECK violation on the embedded engine, PostgreSQL and SQL Server.
fn is_check(code: &str) -> bool {
    code.contains("CHECK") || ["23514", "547"].contains(&code)
}
