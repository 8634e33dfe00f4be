//! The expected tables, read from the migration scripts so that the startup check cannot drift from them.

/// A table's name, and the name and type of each column.
pub type Table = (&'static str, Vec<(&'static str, &'static str)>);

/// The scripts define one column per line: indented, or after `ADD`.
pub fn tables_of(scripts: impl IntoIterator<Item = &'static str>) -> Vec<Table> {
    let (mut tables, mut current) = (Vec::<Table>::new(), "");
    for line in scripts.into_iter().flat_map(str::lines).filter(|line| !line.starts_with("--")) {
        let words =
            line.split([' ', ',', ';', '#', '[', ']']).filter(|word| !["", "COLUMN", "UNLOGGED"].contains(word));
        let words: Vec<&str> = words.collect();
        if let [verb, "TABLE", name, ..] = words[..] {
            current = name;
            tables.retain(|(table, _)| verb != "DROP" || *table != name);
            tables.extend((verb == "CREATE").then(|| (name, Vec::new())));
        }
        if words.contains(&"FUNCTION") {
            current = "";
        }
        let column = match words[..] {
            ["ALTER", _, _, "ADD", name, kind, ..] | ["ADD", name, kind, ..] => (name, kind),
            [name, kind, ..] if line.starts_with(' ') && kind.starts_with(char::is_lowercase) => (name, kind),
            _ => continue,
        };
        tables.iter_mut().filter(|(name, _)| *name == current).for_each(|(_, columns)| columns.push(column));
    }
    tables
}
