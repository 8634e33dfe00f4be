from jsonschema import Draft202012Validator

SCHEMA = {
    "$defs": {"item": {"type": "object", "required": ["sku"], "properties": {"count": {"minimum": 1}}}},
    "properties": {"items": {"items": {"$ref": "#/$defs/item"}}, "due": {"format": "date"}},
}


def run(_):
    Draft202012Validator.check_schema(SCHEMA)
    validator = Draft202012Validator(SCHEMA, format_checker=Draft202012Validator.FORMAT_CHECKER)
    errors = validator.iter_errors({"items": [{"count": 0}], "due": "2030-02-30"})
    return sorted([error.json_path, error.message] for error in errors)
