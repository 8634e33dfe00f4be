using System.Collections.Immutable;
using System.Diagnostics.CodeAnalysis;
using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;

namespace Payloads;

internal sealed partial class PayloadTests
{
    private const string Paid = "{'number':41,'amount':19.90}", Misspelled = "{'number':41,'ammount':19.90}";

    private void ReadMissingMembers()
    {
        const string Lacks = "lacks 'amount'*Invoice.Amount*default value";
        RefusesToRead<Invoice>(Misspelled, $"$ {Lacks}");
        RefusesToRead<Invoice>("{'invoice_number':41,'total':19.90}", "Invoice.Number");
        RefusesToRead<Invoice>("{}", "Invoice.Number");
        RefusesToRead<Box<Invoice[]>>($"{{'value':[{Paid},{Misspelled}]}}", $"$.value[1] {Lacks}");
        RefusesToRead<Dictionary<int, ImmutableList<Invoice>>>($"{{'7':[{Misspelled}]}}", $"$.7[0] {Lacks}");
        RefusesToRead<ReadOnlyMemory<Invoice>>($"[{Misspelled}]", Lacks);
        RefusesToRead<Box<int>>("{}", "Box<Int32>.Value");
        RefusesToRead<Box<Invoice>>("{'valeu':{}}", "Box<Invoice>.Value");
        RefusesToRead<Method>("{}", "Method.Holder");
        RefusesToRead<Point>("{'x':1}", "Point.Y");
        RefusesToRead<List<Point?>>("[null,{'x':1}]", "$[1]*Point.Y");
        RefusesToRead<(int, int)>("{'item1':1}", "Item2");
        RefusesToRead<KeyValuePair<int, int>>("{'key':1}", ".Value");
        RefusesToRead<Filter>("{'size':1}", "'size'*no member of Filter*[JsonPropertyName]");
        RefusesToRead<Box<Filter>>("{'value':{'size':1}}", "$.value has 'size'");
        RefusesToRead<Filter>("{'text':'a','page_size':1}", "'pageSize'*Filter.PageSize");
        RefusesToRead<Secret>("{'value':1}", "");
        RefusesToRead<Positive>("{'value':0}", "must be positive");
        RefusesToRead<Invoice>("{'number':41,'amount':", "");
        RefusesToRead<Invoice>("{'\\ud800':1}", "");
        RefusesToRead<double>("1e400", "beyond the range of Double");
        RefusesToRead<Box<float?>>("{'value':1e40}", "$.value is beyond the range of Single");
        RefusesToRead<Box<Stack<int>>>("{'value':[2,1]}", "$.value would be reversed*list");
        RefusesToRead<Invoice>("[1]", "");
        RefusesToRead<Invoice>("{'number':{},'amount':1}", "$.number");

        Reads<Invoice>(Paid);
        Reads<Invoice>($"{{'{new string('x', 200)}':{{'a':[1]}},'AMOUNT':19.90,'n\\u0075mber':'41'}}", Paid);
        Reads<Filter>("{}", "{'text':null,'pageSize':0}");
        Reads<Filter>("{'page_size':1,'pageSize':2}", "{'text':null,'pageSize':2}");
        Reads<Filter>("{'new':1,'text':'a'}", "{'text':'a','pageSize':0}");
        Reads<Filter>("{'$type':'filter'}", "{'text':null,'pageSize':0}");
        Reads<Optional>("{}", "{'text':null,'limit':null,'size':5}");
        Reads<Oblivious>("{}", "{'text':null}");
        Reads<Sparse>("{}");
        Reads<Hidden>("{'id':1}");
        Reads<Hidden>("{'id':1,'note':'a'}", "{'id':1}");
        Reads<Marker>("{'new':1}", "{}");
        Reads<View>("{'new':1}", "{'id':0}");
        Reads<Open>("{'new':1}", "{'id':0,'new':1}");
        Reads<(int, string)>("{'item1':1,'item2':'a'}");
        Reads<Queue<double>>("[1E+300,0.1]");
        Reads<Page?[]>("[null]");
        Reads<Tree>("{'children':[{'children':[]}]}");
        Reads<JsonElement>("{'a':null}");
        Reads<Box<JsonObject>>("{'value':{'a':null}}");
        Reads<Converted>("{'method':{'name':'Ada'}}", "{'method':'Ada'}");
    }

    private void ReadNulls()
    {
        RefusesToRead<Method>("{'holder':null}", "$.holder is null*Method.Holder*String?");
        RefusesToRead<Invoice>("{'number':null,'amount':1}", "$.number");
        RefusesToRead<Maybe<string>>("{'items':null}", "Maybe<String>.Items");
        RefusesToRead<Tree>("{'children':null}", "Tree.Children");
        RefusesToRead<Tree>("{'children':[{'children':[null]}]}", "$.children[0].children[0] is null");
        RefusesToRead<Nulls>("{'name':null}", "Nulls.Name");
        RefusesToRead<Nulls>("{'names':{'a':[null]}}", "$.names.a[0]");

        Reads<Nulls>(
            "{'lenient':null,'gaps':[null],'bag':{'a':null}}",
            "{'name':'','lenient':'','gaps':[null],'names':null,'bag':{'a':null}}");
        Reads<Optional>("{'text':null,'limit':null,'size':1}");
        Reads<Oblivious>("{'text':null}");
        Reads<Box<string?>>("{'value':null}");
        Reads<(string?, int)>("{'item1':null,'item2':1}");
        Reads<Maybe<string?>>("{'items':[null]}", "{'value':null,'items':[null]}");
        Reads<Converted>("{'method':null}", "{'method':'nobody'}");
    }

    private void ReadMembersWithoutSetters()
    {
        Reads<Account>("{'amount':19.90,'id':1}");
        Reads<Savings>("{'amount':19.90,'id':1}");
        Reads<Counter>("{'count':2}");
        Reads<Basket>("{'total':3,'items':[1,2],'prices':{'a':1},'kind':'basket'}");
        Reads<Basket>("{'total':99,'items':[1]}", "{'total':1,'items':[1],'prices':{},'kind':'basket'}");
        Reads<Wrapped>("{'label':'A','name':'a'}");
        Reads<Wrapped>("{'label':'old','name':'a'}", "{'label':'A','name':'a'}");
        Reads<Immutable>("{'amount':2,'twice':4}");
        Reads<Box<Immutable>[]>("[{'value':{'amount':2,'twice':4}}]");

        const string ReadOnly = "is read-only*setter";
        RefusesToRead<Basket>("{'kind':'other'}", $"Basket.Kind {ReadOnly}");
        RefusesToRead<Immutable>("{'amount':2,'twice':5}", $"Immutable.Twice {ReadOnly}");
        RefusesToRead<Frozen>("{'id':1}", $"Frozen.Id {ReadOnly}");
        RefusesToRead<Frozen>("{'cents':1}", $"Frozen.Cents {ReadOnly}");
        RefusesToRead<Frozen>("{'lines':[1]}", $"Frozen.Lines {ReadOnly}");
        RefusesToRead<Frozen>("{'copies':[1]}", $"Frozen.Copies {ReadOnly}");
        RefusesToRead<Frozen>("{'filter':{'text':'a'}}", $"Frozen.Filter {ReadOnly}");
        RefusesToRead<Frozen>("{'id':0,'code':1}", "Frozen.Code is not public*[JsonInclude]");
        RefusesToRead<List<Weight>>("[{'grams':1}]", $"Weight.Grams {ReadOnly}");
    }

    private void ReadSubclasses()
    {
        const string Rex = "{'$type':'dog','age':3,'name':'Rex'}";
        Reads<Box<Pet>>($"{{'value':{Rex}}}");
        Reads<List<Pet>>("[{ 'age':3 , 'name':'Rex', '$type' : 'dog' }]", $"[{Rex}]");
        Reads<Pet[]>(
            "[{'friend':{'age':3,'$type':'dog','name':'Rex'},'$type':'cat','name':'Tom'}]",
            $"[{{'$type':'cat','friend':{Rex},'name':'Tom'}}]");
        Reads<Order[]>("[{'id':1,'kind':2,'hours':4},{'id':2}]", "[{'kind':2,'hours':4,'id':1},{'id':2}]");

        RefusesToRead<Pet>("{'name':'Rex','$type':'dog'}", "Dog.Age");
        RefusesToRead<Pet>("{'name':'Rex','age':3}", "lacks $type*Pet");
        RefusesToRead<Pet>("{'name':'Rex','$type':'fish'}", "fish");
        RefusesToRead<Order>("{'id':1,'hours':4}", "Rush.Hours*send kind");
        RefusesToRead<IHolder>("{'holder':'Ada'}", "IHolder*[JsonDerivedType]");
        RefusesToRead<Box<Figure>>("{'value':{}}", "Figure*[JsonDerivedType]");
        RefusesToRead<ConvertedPage>("[]", "not a page");
    }

    private void ReadWithOwnOptions()
    {
        options = new();
        RefusesToRead<Invoice>(Paid, "Invoice.Number");
        RefusesToRead<Filter>("{'Text':'a','pageSize':1}", "Filter.PageSize");
        RefusesToRead<Cheque>("{'Holder':'Ada','Number':1}", "Cheque.Number*IncludeFields");
        Reads<Account>("{'Amount':19.90,'Id':1}");

        options = new() { PropertyNamingPolicy = JsonNamingPolicy.SnakeCaseLower };
        Reads<Filter>("{'text':'a','page_size':1}");
        RefusesToRead<Filter>("{'text':'a','pageSize':1}", "'page_size'");

        options = new() { DefaultIgnoreCondition = JsonIgnoreCondition.WhenWritingDefault };
        Reads<Invoice>("{'Number':41}");

        options = new() { ReadCommentHandling = JsonCommentHandling.Skip, AllowTrailingCommas = true };
        Reads<Order[]>("[{'Id':1,/*,*/'Hours':4,'kind':2,},]", "[{'kind':2,'Hours':4,'Id':1}]");

        options = new() { PreferredObjectCreationHandling = JsonObjectCreationHandling.Populate };
        Reads<Basket>("{'Total':3,'Items':[1,2],'Prices':{'a':1},'Kind':'basket'}");
        Reads<Search>("{'Filter':{'Text':'a','PageSize':1}}");

        options = new() { ReferenceHandler = ReferenceHandler.Preserve };
        Reads<List<Filter>>("{'$id':'1','$values':[{'$id':'2','Text':'a','PageSize':1},{'$ref':'2'}]}");
        RefusesToRead<List<Filter>>("{'$id':'1','$values':[{'$id':'2','Size':1}]}", "no member of Filter");

        options = new() { ReferenceHandler = ReferenceHandler.IgnoreCycles };
        Reads<Tree>("{'Children':[null]}");

        options = new() { Converters = { new HolderConverter() } };
        Reads<Method[]>("[{'name':'Ada'}]", "['Ada']");
    }

    private void UseGeneratedContracts()
    {
        options = Generated.Default.Options;
        Reads<Invoice>(Paid);
        Reads<Account>("{'amount':19.90,'id':1}");
        Reads<Basket>("{'total':3,'items':[1,2],'prices':{'a':1},'kind':'basket'}");
        Reads<Hidden>("{'id':1}");
        RefusesToRead<Invoice>(Misspelled, "Invoice.Amount");
        RefusesToRead<Method>("{'holder':null}", "Method.Holder");
        Writes(As<Method>(new Cash("Ada")), "{'value':{'holder':'Ada'}}");
        RefusesToWrite(As<Method>(Visa), "Card.Token");
        RefusesToWrite(As<List<int>>(new Page()), "Page.Cursor");
    }
}

internal sealed record Invoice(long Number, decimal Amount);
internal sealed record Optional(string? Text, int? Limit, int Size = 5);
internal sealed record Hidden(int Id, [property: JsonIgnore] string Note);
internal sealed record Tree(List<Tree> Children);
internal sealed record Maybe<T>(T? Value, List<T> Items);
internal sealed class Search { public Filter Filter { get; } = new(); }
internal sealed class Savings : Account;
internal struct Counter { public int Count { get; private set; } }
internal readonly struct Weight(int grams) { public int Grams { get; } = grams; }

#nullable disable
internal sealed record Oblivious(string Text);
#nullable restore

internal sealed class Filter
{
    public string? Text { get; set; }
    public int PageSize { get; init; }
}

internal sealed record Positive(int Value)
{
    public int Value { get; } = Value > 0 ? Value : throw new ArgumentException("the value must be positive");
}

[JsonUnmappedMemberHandling(JsonUnmappedMemberHandling.Skip)]
internal sealed record View(int Id = 0);

internal sealed class Open
{
    public int Id { get; set; }
    [JsonExtensionData] public Dictionary<string, JsonElement> Rest { get; } = [];
}

internal sealed class Nulls
{
    private string lenient = "";
    public string Name { get; set; } = "";
    [AllowNull] public string Lenient { get => lenient; set => lenient = value ?? ""; }
    public List<string?>? Gaps { get; set; }
    public Dictionary<string, string[]>? Names { get; set; }
    public Dictionary<string, object>? Bag { get; set; }
}

internal class Account
{
    public decimal Amount { get; private set; }
    public int Id { get; protected init; }
}

internal sealed class Basket
{
    public int Total => Items.Sum();
    public List<int> Items { get; } = [];
    public IDictionary<string, int> Prices { get; } = new SortedDictionary<string, int>();
    public string Kind { get; } = "basket";
}

internal sealed class Wrapped
{
    private string name = "";
    private string? label;
    public string Label => label ??= name.ToUpperInvariant();
    public string Name { get => name; set => name = value; }
}

internal sealed class Immutable(int amount)
{
    public int Amount { get; } = amount;
    public int Twice { get; } = 2 * amount;
}

internal sealed class Frozen
{
    public readonly int Id = 0;
    private readonly List<int> lines = [];
    private int cents;
    public int Cents => cents;
    public IReadOnlyList<int> Lines => lines;
    public List<int> Copies => [.. lines];
    public Filter Filter { get; } = new();
    internal int Code { get; set; }
    public void Add(int amount) => cents += amount;
}

[JsonDerivedType(typeof(Dog), "dog"), JsonDerivedType(typeof(Cat), "cat")]
internal abstract record Pet(string Name);
internal sealed record Dog(string Name, int Age) : Pet(Name);
internal sealed record Cat(string Name, Pet Friend) : Pet(Name);

[JsonPolymorphic(TypeDiscriminatorPropertyName = "kind"), JsonDerivedType(typeof(Rush), 2)]
internal record Order(int Id);
internal sealed record Rush(int Id, int Hours) : Order(Id);

[JsonSourceGenerationOptions(JsonSerializerDefaults.Web)]
[JsonSerializable(typeof(Invoice)), JsonSerializable(typeof(Account)), JsonSerializable(typeof(Basket))]
[JsonSerializable(typeof(Hidden)), JsonSerializable(typeof(Box<Method>)), JsonSerializable(typeof(Box<List<int>>))]
internal sealed partial class Generated : JsonSerializerContext;
