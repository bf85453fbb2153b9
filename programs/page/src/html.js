// Preact and htm under one name: html`<p>...</p>` makes elements without a compiler.
import htm from 'htm';
import { h } from 'preact';

export { render } from 'preact';
export { useCallback, useEffect, useId, useLayoutEffect, useMemo, useRef, useState } from 'preact/hooks';

export const html = htm.bind(h);
