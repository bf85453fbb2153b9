# Helpers for the ready-made metrics in this directory (see docs/internals/measuring.md).

# The single output of `f`, if there is one.
def one(f): [f] | if length > 1 then error("it contains several results. Run the tool only once, without interim reports") else .[] end;

# The capture groups of the only line that matches, and the first of them as a number.
def fields($pattern): one(.lines[] | match($pattern) | [.captures[].string]);
def number($pattern): fields($pattern)[0] | tonumber;

# These convert a pair of strings, such as ["1.5", "ms"] or ["12.2", "k"].
def seconds: (.[0] | tonumber) * {ns: 1e-9, us: 1e-6, "µs": 1e-6, "μs": 1e-6, ms: 1e-3, s: 1, m: 60, h: 3600}[.[1]];
def scaled($base): (.[0] | tonumber) * pow($base; {"": 0, k: 1, K: 1, M: 2, G: 3, T: 4, P: 5}[.[1]]);
