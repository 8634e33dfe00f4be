"""Enables the tests of PostgreSQL's features that the suite skips by default."""

from sqlalchemy.testing import exclusions
from sqlalchemy.testing.requirements import SuiteRequirements

FEATURES = """
    array_type autocommit check_constraint_reflection comment_reflection computed_columns computed_columns_stored ctes
    ctes_on_dml ctes_with_update_delete date_historic datetime_historic datetime_interval datetime_literals
    datetime_timezone delete_from except_ fetch_first fetch_ties identity_columns infinity_floats intersect
    isolation_level json_type precision_numerics_enotation_small precision_numerics_many_significant_digits
    precision_numerics_retains_significant_digits reflects_pk_names regexp_match regexp_replace savepoints
    table_value_constructor time_timezone timestamp_microseconds tuple_in unicode_ddl update_from uuid_data_type views
    window_functions index_reflects_included_columns unique_constraints_reflect_as_index reflect_indexes_with_ascdesc
    reflect_table_options
"""


class Requirements(SuiteRequirements):
    pass


for feature in FEATURES.split():
    setattr(Requirements, feature, property(lambda _: exclusions.open()))
