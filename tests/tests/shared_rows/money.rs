//! Handlers that read a row and then write, without a lock of their own, lose no update and repeat no payment.

use std::iter::repeat_n;

use serde_json::{Value, json};
use sprag_tests::random::is_soak;

use super::fixture::{Setup, Shop, insert_rows};

/// How a query reaches the table that its run writes.
#[derive(Debug, Clone, Copy)]
enum Shape {
    Table,
    InnerJoin,
    /// The table is on the nullable side, whose rows PostgreSQL refuses to lock.
    LeftJoin,
    View,
    Distinct,
    With,
}

const OTHER_SHAPES: [Shape; 5] = [Shape::InnerJoin, Shape::LeftJoin, Shape::View, Shape::Distinct, Shape::With];

impl Shape {
    /// `columns` and `condition` call the table `t`.
    fn select(self, columns: &str, table: &str, condition: &str) -> String {
        match self {
            Self::Table => format!("SELECT {columns} FROM {table} t WHERE {condition}"),
            Self::InnerJoin => {
                format!("SELECT {columns} FROM branches b JOIN {table} t ON t.branch = b.id WHERE {condition}")
            }
            Self::LeftJoin => {
                format!("SELECT {columns} FROM branches b LEFT JOIN {table} t ON t.branch = b.id AND {condition}")
            }
            Self::View => format!("SELECT {columns} FROM {table}_view t WHERE {condition}"),
            Self::Distinct => format!("SELECT DISTINCT {columns} FROM {table} t WHERE {condition}"),
            Self::With => format!("WITH t AS (SELECT * FROM {table} t WHERE {condition}) SELECT {columns} FROM t"),
        }
    }

    /// Each shape has its own tables, so that the host has learned nothing about them from an earlier shape.
    fn table(self, name: &str) -> String {
        format!("{name}_{self:?}").to_lowercase()
    }
}

/// How many sessions run together.
#[derive(Clone, Copy)]
struct Load {
    /// Those that only use SQL.
    writers: usize,
    /// Those that also send a request.
    senders: usize,
    /// Each has two payments, in different sessions.
    orders: usize,
}

impl Load {
    fn of_this_run() -> Self {
        match is_soak() {
            true => Self { writers: 40, senders: 20, orders: 200 },
            false => Self { writers: 16, senders: 8, orders: 12 },
        }
    }
}

const BRANCHES: &str = "CREATE TABLE branches (id bigint PRIMARY KEY); INSERT INTO branches VALUES (1);";

fn create_table(table: &str, columns: &str) -> String {
    format!(
        "CREATE TABLE {table} (id bigserial PRIMARY KEY, branch bigint NOT NULL DEFAULT 1, {columns});
         CREATE VIEW {table}_view AS SELECT t.* FROM {table} t JOIN branches b ON b.id = t.branch;"
    )
}

fn create_tables(shape: Shape, orders: usize) -> String {
    let [invoices, cards, counters, payments, shipments, ledger] =
        ["invoices", "cards", "counters", "payments", "shipments", "ledger"].map(|name| shape.table(name));
    [
        create_table(&invoices, "paid bigint NOT NULL"),
        format!("INSERT INTO {invoices} (id, paid) VALUES (1, 0);"),
        create_table(&cards, "used bigint NOT NULL"),
        format!("INSERT INTO {cards} (id, used) VALUES (1, 0);"),
        create_table(&counters, "number bigint NOT NULL"),
        format!("INSERT INTO {counters} (id, number) VALUES (1, 1);"),
        create_table(&payments, "order_id bigint NOT NULL, paid bigint NOT NULL DEFAULT 0"),
        insert_rows(&format!("{payments} (id, order_id)"), "N, N / 2", 0..2 * orders),
        create_table(&shipments, "order_id bigint NOT NULL"),
        create_table(&ledger, "balance bigint NOT NULL"),
    ]
    .join("\n")
}

#[derive(Debug, PartialEq)]
struct Books {
    paid: i64,
    payouts: usize,
    invoice_numbers: Vec<i64>,
    shipments: i64,
    shipped_orders: i64,
    balance: i64,
}

fn pay_invoice(shape: Shape, table: &str) -> Value {
    json!([
        { "select": [shape.select("t.paid, t.id", table, "t.id = $1"), [1]] },
        { "write": [format!("UPDATE {table} SET paid = $1 WHERE id = $2"), ["next", 1]] },
    ])
}

/// Returns the number of payments that were booked.
fn pay_one_invoice(shop: &Shop, shape: Shape, sessions: usize) -> i64 {
    let invoices = shape.table("invoices");
    shop.run(repeat_n(pay_invoice(shape, &invoices), sessions));
    shop.number(&format!("SELECT paid FROM {invoices}"))
}

/// Returns the number of payouts.
fn redeem_one_gift_card(shop: &Shop, shape: Shape, sessions: usize) -> usize {
    let cards = shape.table("cards");
    let mark = json!({ "write": [format!("UPDATE {cards} SET used = 1 WHERE id = $1"), [1]] });
    let actions = json!([
        { "select": [shape.select("t.used", &cards, "t.id = $1"), [1]] },
        { "ifBelow": [1, [shop.post(&cards), mark]] },
    ]);
    shop.run(repeat_n(actions, sessions));
    shop.posted(&cards).len()
}

/// Returns the numbers that were sent.
fn number_invoices(shop: &Shop, shape: Shape, sessions: usize) -> Vec<i64> {
    let counters = shape.table("counters");
    let actions = json!([
        { "select": [shape.select("t.number", &counters, "t.id = $1"), [1]] },
        shop.post(&counters),
        { "write": [format!("UPDATE {counters} SET number = $1 WHERE id = $2"), ["next", 1]] },
    ]);
    shop.run(repeat_n(actions, sessions));
    shop.posted(&counters)
}

/// Each order has two payments. Returns the number of shipments, and of orders that have one.
fn ship_paid_orders(shop: &Shop, shape: Shape, orders: usize) -> [i64; 2] {
    let [payments, shipments] = ["payments", "shipments"].map(|name| shape.table(name));
    shop.run((0..2 * orders).map(|payment| {
        let order = payment / 2;
        json!([
            { "write": [format!("UPDATE {payments} SET paid = 1 WHERE id = $1"), [payment]] },
            { "select": [shape.select("count(t.id)", &payments, "t.order_id = $1 AND t.paid = 0"), [order]] },
            { "ifBelow": [1, [{ "write": [format!("INSERT INTO {shipments} (order_id) VALUES ($1)"), [order]] }]] },
        ])
    }));
    ["*", "DISTINCT order_id"].map(|rows| shop.number(&format!("SELECT count({rows}) FROM {shipments}")))
}

/// Returns the last balance.
fn append_to_ledger(shop: &Shop, shape: Shape, sessions: usize) -> i64 {
    let ledger = shape.table("ledger");
    let last = shape.select("t.balance, t.id", &ledger, "t.branch = $1") + " ORDER BY t.id DESC LIMIT 1";
    let actions = json!([
        { "select": [last, [1]] },
        { "write": [format!("INSERT INTO {ledger} (balance) VALUES ($1)"), ["next"]] },
    ]);
    shop.run(repeat_n(actions, sessions));
    shop.number(&format!("SELECT balance FROM {ledger} ORDER BY id DESC LIMIT 1"))
}

fn start(setup: Setup, shapes: &[Shape]) -> Shop {
    let tables: String = shapes.iter().map(|shape| create_tables(*shape, Load::of_this_run().orders)).collect();
    Shop::start(setup, &format!("{BRANCHES}{tables}"))
}

fn check_books(shop: &Shop, shape: Shape) {
    let load = Load::of_this_run();
    let paid = pay_one_invoice(shop, shape, load.writers);
    let payouts = redeem_one_gift_card(shop, shape, load.senders);
    let invoice_numbers = number_invoices(shop, shape, load.senders);
    let [shipments, shipped_orders] = ship_paid_orders(shop, shape, load.orders);
    let balance = append_to_ledger(shop, shape, load.writers);

    let [writers, senders, orders] = [load.writers, load.senders, load.orders].map(|count| count as i64);
    let expected = Books {
        paid: writers,
        payouts: 1,
        invoice_numbers: Vec::from_iter(1..=senders),
        shipments: orders,
        shipped_orders: orders,
        balance: writers,
    };
    assert_eq!(Books { paid, payouts, invoice_numbers, shipments, shipped_orders, balance }, expected, "{shape:?}");
}

#[test]
fn the_books_are_right_on_the_embedded_engine() {
    check_books(&start(Setup::Embedded, &[Shape::Table]), Shape::Table);
}

#[test]
fn the_books_are_right_on_postgresql() {
    check_books(&start(Setup::Postgres, &[Shape::Table]), Shape::Table);
}

#[test]
fn the_books_are_right_on_two_hosts() {
    let shop = start(Setup::TwoHosts, &[Shape::Table]);
    check_books(&shop, Shape::Table);
    assert!(shop.hosts.iter().all(|host| host.metric("sprag_runs_total") > 0.0), "both hosts have taken part");
}

#[test]
fn the_books_are_right_on_a_separate_store() {
    check_books(&start(Setup::SeparateStore, &[Shape::Table]), Shape::Table);
}

fn check_steps(setup: Setup) {
    check_books(&start(setup, &[Shape::Table]).with_steps(), Shape::Table);
}

#[test]
fn the_books_are_right_in_steps_on_postgresql() {
    check_steps(Setup::Postgres);
}

fn check_other_shapes(setup: Setup) {
    let shop = start(setup, &OTHER_SHAPES);
    for shape in OTHER_SHAPES {
        check_books(&shop, shape);
    }
}

#[test]
fn the_books_are_right_with_joins_on_postgresql() {
    check_other_shapes(Setup::Postgres);
}

/// The queries' texts differ, so on PostgreSQL only the lock on the row keeps their runs apart.
fn check_different_queries(setup: Setup) {
    let shop = start(setup, &[Shape::Table]);
    let invoices = Shape::Table.table("invoices");
    let shapes = [Shape::Table].into_iter().chain(OTHER_SHAPES).cycle();
    shop.run(shapes.take(60).map(|shape| pay_invoice(shape, &invoices)));
    assert_eq!(shop.number(&format!("SELECT paid FROM {invoices}")), 60);
}

#[test]
fn different_queries_of_one_row_lose_no_update_on_the_embedded_engine() {
    check_different_queries(Setup::Embedded);
}

#[test]
fn different_queries_of_one_row_lose_no_update_on_postgresql() {
    check_different_queries(Setup::Postgres);
}

mod variants {
    use super::*;

    #[test]
    fn the_books_are_right_in_steps_on_the_embedded_engine() {
        check_steps(Setup::Embedded);
    }

    #[test]
    fn the_books_are_right_with_joins_on_the_embedded_engine() {
        check_other_shapes(Setup::Embedded);
    }
}
