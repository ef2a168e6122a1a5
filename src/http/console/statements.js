// Splits SQL text into statements.

const TOKEN = /--[^\n\r]*|\/\*|[eE]'(?:[^'\\]|\\.|'')*'|'[^']*'|"[^"]*"|(\$(?:[\p{L}_][\p{L}\p{N}_]*)?\$).*?\1|[\p{L}_][\p{L}\p{N}_$]*|./suy;
const IN_COMMENT = /\/\*|\*\/|./suy;

/** The statements, without comments or semicolons. @param {string} text */
export function statements(text) {
  const all = [''];
  for (let at = 0, depth = 0; at < text.length;) {
    const pattern = depth ? IN_COMMENT : TOKEN;
    pattern.lastIndex = at;
    const token = pattern.exec(text)?.[0] ?? text.slice(at);
    at += token.length;
    if (token === '/*') depth++;
    if (token === ';' && !depth) all.push(''); else all[all.length - 1] += depth || token.startsWith('--') ? ' ' : token;
    if (token === '*/') depth--;
  }
  return all.map(statement => statement.trim()).filter(Boolean);
}
