using System.Text.RegularExpressions;

namespace Sprag.Client;

/// <summary>The statements of once.sql, with parameters in the form <c>@name</c>.</summary>
internal static partial class Statements
{
    private static readonly ILookup<string, Statement> ByHeading = Load();

    public static Statement[] Get(SqlDialect dialect, string name) =>
        [.. ByHeading[$"{dialect.ToString().ToLowerInvariant()} {name}"]];

    private static ILookup<string, Statement> Load()
    {
        using var reader = new StreamReader(typeof(Statements).Assembly.GetManifestResourceStream("once.sql")!);
        // The preamble, and then a heading and its text in turn.
        var parts = Heading().Split(reader.ReadToEnd().ReplaceLineEndings("\n"));
        return parts.Skip(1).Chunk(2).ToLookup(pair => pair[0], pair =>
        {
            var text = Comment().Replace(pair[1], "").Trim();
            var names = Parameter().Matches(text).Select(match => match.Groups[1].Value).Distinct();
            return new Statement(Parameter().Replace(text, "@$1"), [.. names]);
        });
    }

    [GeneratedRegex(@"^-- \[(\w+ \w+)\]$", RegexOptions.Multiline)]
    private static partial Regex Heading();

    [GeneratedRegex("^--.*$", RegexOptions.Multiline)]
    private static partial Regex Comment();

    [GeneratedRegex(@"(?<!:):([a-z]+)")]
    private static partial Regex Parameter();
}

internal sealed record Statement(string Text, params string[] Parameters);
