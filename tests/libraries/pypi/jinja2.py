from jinja2 import DictLoader, Environment

TEMPLATES = {
    "base": "<ul>{% block items %}{% endblock %}</ul>",
    "order": """{% extends "base" %}{% block items %}{% for item in items | sort(attribute="name") %}
        <li>{{ item.name | upper }}: {{ "%.2f" | format(item.cents / 100) }}{% endfor %}{% endblock %}""",
}


def run(_):
    template = Environment(loader=DictLoader(TEMPLATES), autoescape=True).get_template("order")
    return template.render(items=[{"name": "Tee & Süßes", "cents": 250}, {"name": "<Brot>", "cents": 310}])
