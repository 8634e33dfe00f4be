//! The inbox on Cosmos DB: the suite on a stand-in or on the real one (`sprag_testkit::databases::cosmos`), and what no stand-in does by
//! recorded answers.

mod answers;
mod conformance;
mod purging;
mod recorded;
mod trouble;
