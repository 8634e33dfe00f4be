using System.Collections;
using System.Collections.Concurrent;
using System.Collections.Immutable;
using System.Collections.ObjectModel;
using System.Collections.Specialized;
using System.Reflection;
using System.Text.Json;
using System.Text.Json.Nodes;
using System.Text.Json.Serialization;
using System.Text.Json.Serialization.Metadata;

namespace Payloads;

internal sealed partial class PayloadTests
{
    private static readonly Card Visa = new("Ada", "t1");

    private static Box<T> As<T>(T value) => new(value);

    private void WriteSubclasses()
    {
        const string Lost = "Card.Token would be lost*[JsonDerivedType]", Ada = "{'value':{'holder':'Ada'}}";
        RefusesToWrite(As<Method>(Visa), Lost);
        RefusesToWrite(new Method[] { new("Bo"), Visa }, Lost);
        RefusesToWrite(new Dictionary<string, List<Method>> { ["a"] = [Visa] }, Lost);
        RefusesToWrite(new[] { Visa }.Select(card => (Method)card), Lost);
        RefusesToWrite((1, (Method)Visa), Lost);
        RefusesToWrite(As<IHolder>(Visa), Lost);
        RefusesToWrite(new List<IMarker> { Visa }, "would be lost*IMarker");
        RefusesToWrite(As<IMarker>(new Point(1, 2)), "Point.X");
        RefusesToWrite(As<IMarker>(new Secret(1)), "the data of Secret");
        RefusesToWrite(As<IComparable>(5), "the data of Int32");
        RefusesToWrite(As<Method>(new Voucher("Ada", "v")), "Voucher.Code");
        RefusesToWrite(As<Method>(new Cheque("Ada")), "Cheque.Number");
        RefusesToWrite(As<Method>(new Hiding("Ada")), "Hiding.Holder");
        RefusesToWrite(As<Figure>(new Square(2)), "Square.Side");
        RefusesToWrite(As<Box<int>>(new Labelled<int>(1, "a")), "Labelled<Int32>.Label");
        RefusesToWrite(As(new Secret(1)), "Secret would be written as {}");
        RefusesToWrite(As(new InheritedSecret()), "InheritedSecret would be written as {}");
        RefusesToWrite(As(ValueTask.FromResult(1)), "pass its value");

        Writes(Visa, "{'token':'t1','holder':'Ada'}");
        Writes(As<object>(Visa), "{'value':{'token':'t1','holder':'Ada'}}");
        Writes(As<Method>(new Cash("Ada")), Ada);
        Writes(As<IHolder>(new Cash("Ada")), Ada);
        Writes(As<IHolder>(new Method("Ada")), Ada);
        Writes(As<IHolder>(new Forwarder(Visa)), Ada);
        Writes(As<IHolder>(DispatchProxy.Create<IHolder, HolderProxy>()), Ada);
        Writes(As<Method>(new Spanned("Ada")), Ada);
        Writes(As<Figure>(new Dot()), "{'value':{'area':0}}");
        Writes(As<Pet>(new Dog("Rex", 3)), "{'value':{'$type':'dog','age':3,'name':'Rex'}}");
        Writes(As<Summary>(new Detail(1, 2)), "{'value':{'id':1}}");
        Writes(As(new Converted(Visa)), "{'value':{'method':'Ada'}}");
        Writes(As<Point?>(new(1, 2)), "{'value':{'x':1,'y':2}}");
        Writes(new { A = new { }, B = new Marker(), C = (string?)null }, "{'a':{},'b':{},'c':null}");
        Writes(new Stamped(), "{'stamp':1}");
    }

    private void WriteCollections()
    {
        const string Lost = "Page.Cursor would be lost*[JsonIgnore]", One = "{'value':[1]}";
        var page = new Page { 1 };
        RefusesToWrite(page, Lost);
        RefusesToWrite(As(page), Lost);
        RefusesToWrite(As<object>(page), Lost);
        RefusesToWrite(As<List<int>>(page), $"Box<List<Int32>>.Value*{Lost}");
        RefusesToWrite(As<IEnumerable<int>>(page), Lost);
        RefusesToWrite(new List<IReadOnlyList<int>> { page }, Lost);
        RefusesToWrite(As(new Dictionary<int, List<int>[]> { [1] = [page] }), Lost);
        RefusesToWrite(new[] { 1 }.Select(_ => page), Lost);
        RefusesToWrite(new Totals { ["a"] = 1 }, "Totals.Currency");
        RefusesToWrite(new Batch("b"), "Batch.Name");
        RefusesToWrite(new[] { 1 }.GroupBy(it => it), "Key would be lost");
        RefusesToWrite(new[] { 1 }.ToLookup(it => it), "Key would be lost");
        RefusesToWrite(new NameValueCollection { ["a"] = "b" }, "use a dictionary");
        RefusesToWrite(new Branch(new() { ["amount"] = new Leaf(1990) }), "Leaf would be written as []");

        Writes(As<Page?>(null), "{'value':null}");
        Writes(As<List<int>>(new Numbers { 1 }), One);
        Writes(As(new Bag()), One);
        Writes(As(new Ring()), One);
        Writes(As(new ObservableCollection<int> { 1 }), One);
        Writes(As(ImmutableArray.Create(1)), One);
        Writes(As(new HashSet<int> { 1 }), One);
        Writes(As<IReadOnlyList<int>>([1]), One);
        Writes(As(new ReadOnlyMemory<int>([1])), One);
        Writes(As(new[] { 1 }.AsQueryable()), One);
        Writes(As<IEnumerable<int>>(new[] { 1 }.GroupBy(it => it).First()), One);
        Writes(As(Drain(new([[1]]))), "{'value':[[1]]}");
        Writes(As(new ConvertedPage { 1 }), "{'value':'page'}");
        Writes(As<object>(new ConvertedPage { 1 }), "{'value':'page'}");
        Writes(new ConcurrentDictionary<int, object?> { [1] = new ArrayList { null } }, "{'1':[null]}");
        Writes(As(JsonNode.Parse("""{"a":[1,{}]}""")), "{'value':{'a':[1,{}]}}");
        Writes(As(new JsonArray(1)), One);
        Writes(As(JsonDocument.Parse("[1]").RootElement), One);
        Writes(new Sparse(0, null), "{}");

        static IEnumerable<List<int>> Drain(Queue<List<int>> queue)
        {
            while (queue.TryDequeue(out var item)) yield return item;
        }
    }

    private void WriteWithOwnOptions()
    {
        options = new();
        RefusesToWrite(As<Method>(Visa), "Card.Token");
        RefusesToWrite(As<List<int>>(new Page()), "Page.Cursor");
        RefusesToWrite((1, 2), "Item1*IncludeFields");
        RefusesToWrite(new Cheque("Ada"), "Cheque.Number*IncludeFields");
        RefusesToWrite(As<Method>(new Cheque("Ada")), "Cheque.Number");

        options = new() { Converters = { new Constant<Method>(), new Constant<Page>() } };
        Writes(new { A = (Method)Visa, B = new Page() }, "{'A':'page','B':'page'}");

        static void DropToken(JsonTypeInfo info)
        {
            if (info.Type == typeof(Card)) info.Properties.RemoveAt(0);
        }
        options = new() { TypeInfoResolver = new DefaultJsonTypeInfoResolver { Modifiers = { DropToken } } };
        Writes(As<Method>(Visa), "{'Value':{'Holder':'Ada'}}");

        var cycle = new List<object>();
        cycle.AddRange([cycle, cycle]);
        options = new() { ReferenceHandler = ReferenceHandler.Preserve };
        Writes(cycle, "{'$id':'1','$values':[{'$ref':'1'},{'$ref':'1'}]}");
    }
}

internal record Box<T>(T Value);
internal sealed record Labelled<T>(T Value, string Label) : Box<T>(Value);
internal interface IMarker;
internal interface IHolder { string Holder { get; } }
internal sealed record Marker;
internal record Method(string Holder) : IHolder;
internal sealed record Card(string Holder, string Token) : Method(Holder), IMarker;
internal record struct Point(int X, int Y) : IMarker;
internal sealed record Cheque(string Holder) : Method(Holder) { public int Number = 7; }
internal sealed record Spanned(string Holder) : Method(Holder) { public ReadOnlySpan<char> Span => Holder; }
internal abstract record Figure { public abstract int Area { get; } }
internal sealed record Square(int Side) : Figure { public override int Area => Side * Side; }
internal sealed record Dot : Figure { public override int Area { get; } }
internal class Secret(int value) : IMarker { public int Reveal() => value; }
internal sealed class InheritedSecret() : Secret(1);
internal sealed class Forwarder(IHolder target) : IHolder { public string Holder => target.Holder; }
internal sealed record Converted([property: JsonConverter(typeof(HolderConverter))] Method Method);
internal sealed class Page : List<int> { public string? Cursor { get; set; } }
internal sealed class Totals : Dictionary<string, int> { public string Currency = "EUR"; }

internal sealed record Cash(string Holder) : Method(Holder)
{
    public string Kind => "cash";
    public string Label => $"{Kind} of {Holder}";
    [JsonIgnore] public int Till { get; set; }
}

internal sealed record Voucher : Method
{
    private readonly string code;
    public Voucher(string holder, string code) : base(holder) => this.code = code;
    public string Code => code;
}

internal sealed record Hiding : Method
{
    public Hiding(string holder) : base("") => Holder = holder;
    public new string Holder { get; }
}

internal class HolderProxy : DispatchProxy
{
    public int Calls { get; private set; }
    protected override object? Invoke(MethodInfo? method, object?[]? arguments) => ++Calls > 0 ? "Ada" : null;
}

[JsonPolymorphic(UnknownDerivedTypeHandling = JsonUnknownDerivedTypeHandling.FallBackToBaseType)]
[JsonDerivedType(typeof(Summary))]
internal record Summary(int Id);
internal sealed record Detail(int Id, int Size) : Summary(Id);

internal class Stamped : IJsonOnSerializing
{
    public int Stamp { get; set; }
    public void OnSerializing() => Stamp++;
}

internal sealed record Sparse(
    [property: JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingDefault)] int Count,
    [property: JsonIgnore(Condition = JsonIgnoreCondition.WhenWritingNull)] List<int>? Items);

internal sealed class Numbers : List<int>
{
    public int Total => this.Sum();
    public bool IsEmpty => Count == 0;
    [JsonIgnore] public object? Owner { get; set; }
}

internal class Bag : IEnumerable<int>
{
    public List<int> Items { get; } = [1];
    public int Size => Items.Count;
    public IEnumerator<int> GetEnumerator() => Items.GetEnumerator();
    IEnumerator IEnumerable.GetEnumerator() => GetEnumerator();
}

internal sealed class Batch(string name) : Bag { public string Name => name; }

internal sealed class Ring : IEnumerable<int>
{
    private readonly int[] slots = [1, 0];
    public int Length { get; } = 1;
    public int Capacity => slots.Length;
    IEnumerator IEnumerable.GetEnumerator() => GetEnumerator();

    public IEnumerator<int> GetEnumerator()
    {
        for (var index = 0; index < Length; index++) yield return slots[index];
    }
}

// Like Json.NET's JToken, JValue and JObject.
internal abstract class Token : IEnumerable<Token>
{
    public IEnumerator<Token> GetEnumerator() => Enumerable.Empty<Token>().GetEnumerator();
    IEnumerator IEnumerable.GetEnumerator() => GetEnumerator();
}

internal sealed class Leaf(int value) : Token { public override string ToString() => $"{value}"; }

internal sealed class Branch(Dictionary<string, Token> children) : Token, IReadOnlyDictionary<string, Token>
{
    public int Count => children.Count;
    public IEnumerable<string> Keys => children.Keys;
    public IEnumerable<Token> Values => children.Values;
    public Token this[string key] => children[key];
    public bool ContainsKey(string key) => children.ContainsKey(key);
    public bool TryGetValue(string key, out Token value) => children.TryGetValue(key, out value!);
    public new IEnumerator<KeyValuePair<string, Token>> GetEnumerator() => children.GetEnumerator();
    IEnumerator IEnumerable.GetEnumerator() => Values.GetEnumerator();
}

[JsonConverter(typeof(Constant<ConvertedPage>))]
internal sealed class ConvertedPage : List<int> { public string? Cursor { get; set; } }

internal sealed class Constant<T> : JsonConverter<T>
{
    public override T Read(ref Utf8JsonReader reader, Type type, JsonSerializerOptions options) =>
        throw new FormatException("not a page");

    public override void Write(Utf8JsonWriter writer, T value, JsonSerializerOptions options) =>
        writer.WriteStringValue("page");
}

internal sealed class HolderConverter : JsonConverter<Method>
{
    public override bool HandleNull => true;

    public override Method Read(ref Utf8JsonReader reader, Type type, JsonSerializerOptions options) =>
        new(JsonNode.Parse(ref reader)?["name"]?.GetValue<string>() ?? "nobody");

    public override void Write(Utf8JsonWriter writer, Method value, JsonSerializerOptions options) =>
        writer.WriteStringValue(value.Holder);
}
