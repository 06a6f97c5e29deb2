import { type Clock, systemClock } from '../common/time/clock.js'

/** Returns the clock that a store expires its keys by. A user's wrapper around a store may lack this internal field. */
export function getStoreClock(store: { readonly clock?: Clock }): Clock {
  return store.clock ?? systemClock
}

/** Converts a time that another package has computed from `Date.now()` to the same moment on `clock`. */
export function fromSystemTime(clock: Clock, time: number): number {
  // Two readings of the same clock can differ, which would make an unchanged time look changed.
  return clock === systemClock ? time : Math.floor(time + clock.wall() - Date.now())
}

/** The inverse of {@link fromSystemTime}. */
export function toSystemTime(clock: Clock, time: number): number {
  return clock === systemClock ? time : Math.ceil(time + Date.now() - clock.wall())
}
