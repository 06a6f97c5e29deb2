import type { BarePeer } from '../peers/bare-peer.js'
import type { World } from '../world/world.js'

/** An action that a scenario is about to perform. */
export type Action =
  | { readonly kind: 'set'; readonly origin: BarePeer; readonly key: string; readonly value: Uint8Array }
  | { readonly kind: 'crash'; readonly victim: BarePeer }
  | { readonly kind: 'join'; readonly joiner: BarePeer; readonly keys: number }
  | { readonly kind: 'cut'; readonly sides: readonly [readonly BarePeer[], readonly BarePeer[]] }
  /** Each peer is about to set this many keys. */
  | { readonly kind: 'write'; readonly keys: number }
  | { readonly kind: 'heal' }

/** Announces a scenario's next action to the animation recorder, together with the cluster that the action affects. */
export type Cue = Action & { readonly world: World; readonly peers: readonly BarePeer[] }

/** Called before each of a scenario's actions. A listener can read any state, but must not modify it. */
export type CueListener = (cue: Cue) => void
