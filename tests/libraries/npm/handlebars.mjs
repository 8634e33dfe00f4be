import Handlebars from "handlebars";

Handlebars.registerHelper("money", (cents) => (cents / 100).toFixed(2));
Handlebars.registerPartial("line", "<li>{{name}}: {{money cents}}</li>");
const render = Handlebars.compile("{{#each items}}{{> line}}{{else}}Nothing{{/each}}");

export const run = () => [render({ items: [{ name: "Tee & <Gebäck>", cents: 250 }] }), render({ items: [] })];
