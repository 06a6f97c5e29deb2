import type { BarePeer } from '../peers/bare-peer.js'
import type { World } from '../world/world.js'

/** What a scenario is about to do. */
export type Action =
  | { readonly kind: 'set'; readonly origin: BarePeer; readonly key: string; readonly value: Uint8Array }
  | { readonly kind: 'crash'; readonly victim: BarePeer }
  | { readonly kind: 'join'; readonly joiner: BarePeer; readonly keys: number }
  | { readonly kind: 'cut'; readonly sides: readonly [readonly BarePeer[], readonly BarePeer[]] }
  /** Each peer sets this number of keys. */
  | { readonly kind: 'write'; readonly keys: number }
  | { readonly kind: 'heal' }

/** An action, with the cluster that it happens to. */
export type Cue = Action & { readonly world: World; readonly peers: readonly BarePeer[] }

/** Receives the cues of a run. It can read everything, and must change nothing. */
export type CueListener = (cue: Cue) => void
