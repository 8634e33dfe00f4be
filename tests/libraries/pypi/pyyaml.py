import yaml


def run(_):
    value = yaml.safe_load("base: &base {rate: 1.5e-2}\ncopy: {<<: *base, due: 2030-07-01}\nnote: |\n  Grüße\n")
    return [repr(value), yaml.safe_dump(value, allow_unicode=True)]
