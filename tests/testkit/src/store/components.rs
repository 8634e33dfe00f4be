//! The table of components, in the stores that have it.

use bytes::Bytes;

use super::Subject;

pub async fn parts_are_kept_until_their_component_is_deleted(store: &Subject) {
    let Some(table) = store.components() else { return };
    let large = Bytes::from([0, 255].repeat(300_000));
    let parts = [("b", 1, large.clone()), ("b", 0, "first".into()), ("b", 0, "again".into()), ("a", 0, "other".into())];
    for (id, part, content) in parts {
        table.insert_part(id, part, content).await.expect("the part is written");
    }
    let read = async |id, part| table.read_part(id, part).await.expect("the part is read");
    assert_eq!(read("b", 0).await, Some("first".into()));
    assert!(read("b", 1).await == Some(large));
    assert_eq!(read("a", 1).await, None);
    assert_eq!(table.component_ids().await.expect("the ids are read"), ["a", "b"]);

    for id in ["b", "unknown"] {
        table.delete_component(id).await.expect("the component is deleted");
    }
    assert_eq!(read("b", 1).await, None);
    assert_eq!(table.component_ids().await.expect("the ids are read"), ["a"]);
}
