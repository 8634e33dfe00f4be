using System.Text.Json;

namespace Sprag.Client;

/// <summary>The settings of the <see cref="SpragClient"/> that <c>AddSpragClient</c> registers.</summary>
// Not a record, whose ToString would show the token.
public sealed class SpragClientOptions
{
    /// <summary>The host's address, with the same default as <see cref="SpragOptions.Url"/>.</summary>
    public Uri? Url { get; set; }

    /// <summary>
    /// A token with the role <c>app</c>. Default: the configuration value SPRAG_CLIENT_TOKEN, or else SPRAG_TOKEN if no
    /// worker uses that.
    /// </summary>
    public string? Token { get; set; }

    /// <summary>The deadline of an operation with all its retries. Default: 30 seconds.</summary>
    public TimeSpan Timeout { get; set; } = TimeSpan.FromSeconds(30);

    /// <summary>For bodies and replies. Default: the web defaults, which use camelCase names, with fields.</summary>
    public JsonSerializerOptions JsonOptions { get; set; } = ExactJson.WebDefaults();
}
