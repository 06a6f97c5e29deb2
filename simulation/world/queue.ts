/** Code that runs at a given virtual time. */
export interface ScheduledEvent {
  run(): void
}

/**
 * A priority queue of events, ordered by time. Events with the same time keep their insertion order.
 *
 * It is a binary heap stored in parallel arrays, because thousands of peers have hundreds of thousands of messages in
 * flight, and an object per heap entry would use more memory than the messages do.
 */
export class VirtualEventQueue {
  #atUs = new Float64Array(1_024)
  #sequenceNumbers = new Float64Array(1_024)
  #events: (ScheduledEvent | undefined)[] = []
  #size = 0
  /** The sequence number for the next event that is added. */
  #nextSequenceNumber = 0

  /** Number of events in the queue. */
  get size(): number {
    return this.#size
  }

  /** The time of the next event in microseconds, or Infinity if the queue is empty. */
  get nextAtUs(): number {
    return this.#size === 0 ? Infinity : (this.#atUs[0] as number)
  }

  /** Adds an event. `atUs` must be an integer. */
  push(atUs: number, event: ScheduledEvent): void {
    if (this.#size === this.#atUs.length) this.#grow()
    const order = this.#nextSequenceNumber++
    let hole = this.#size++
    while (hole > 0) {
      const parent = (hole - 1) >> 1
      const parentAtUs = this.#atUs[parent] as number
      // On a tie, the event that is already in the queue goes first, because it was added earlier.
      if (parentAtUs <= atUs) break
      this.#setEntry(hole, parentAtUs, this.#sequenceNumbers[parent] as number, this.#events[parent] as ScheduledEvent)
      hole = parent
    }
    this.#setEntry(hole, atUs, order, event)
  }

  /** Removes and returns the next event, or returns undefined if the queue is empty. */
  pop(): ScheduledEvent | undefined {
    if (this.#size === 0) return undefined
    const first = this.#events[0]
    const last = --this.#size
    const atUs = this.#atUs[last] as number
    const order = this.#sequenceNumbers[last] as number
    const event = this.#events[last] as ScheduledEvent
    this.#events[last] = undefined
    if (last > 0) this.#siftDown(atUs, order, event)
    return first
  }

  #siftDown(atUs: number, order: number, event: ScheduledEvent): void {
    let hole = 0
    for (;;) {
      let child = 2 * hole + 1
      if (child >= this.#size) break
      const right = child + 1
      if (
        right < this.#size &&
        this.#isBefore(right, this.#atUs[child] as number, this.#sequenceNumbers[child] as number)
      ) {
        child = right
      }
      if (!this.#isBefore(child, atUs, order)) break
      const moved = this.#events[child] as ScheduledEvent
      this.#setEntry(hole, this.#atUs[child] as number, this.#sequenceNumbers[child] as number, moved)
      hole = child
    }
    this.#setEntry(hole, atUs, order, event)
  }

  #isBefore(place: number, atUs: number, order: number): boolean {
    const placeAtUs = this.#atUs[place] as number
    return placeAtUs < atUs || (placeAtUs === atUs && (this.#sequenceNumbers[place] as number) < order)
  }

  #setEntry(place: number, atUs: number, order: number, event: ScheduledEvent): void {
    this.#atUs[place] = atUs
    this.#sequenceNumbers[place] = order
    this.#events[place] = event
  }

  #grow(): void {
    const atUs = new Float64Array(this.#atUs.length * 2)
    const order = new Float64Array(atUs.length)
    atUs.set(this.#atUs)
    order.set(this.#sequenceNumbers)
    this.#atUs = atUs
    this.#sequenceNumbers = order
  }
}
