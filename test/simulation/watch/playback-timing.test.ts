import t from 'tap'
import { PlaybackTiming, playbackMs } from '../../../simulation/watch/playback-timing.js'
import { madeUpFilm } from '../fixtures/films.js'

t.test('playback spends longer on a millisecond with many changes than on an idle second', async (t) => {
  const pace = new PlaybackTiming(madeUpFilm(50))
  t.ok(pace.toPlaybackMs(1) > pace.toPlaybackMs(1_000) - pace.toPlaybackMs(1))
  t.strictSame([pace.toVirtualMs(0), pace.toVirtualMs(playbackMs)], [0, 1_000])
  const times = Array.from({ length: 201 }, (_, i) => pace.toVirtualMs(i * 100))
  t.strictSame(
    times,
    times.toSorted((a, b) => a - b),
  )
})

t.test('simultaneous captions each get time to be read', async (t) => {
  const captions = [0, 0, 0, 5].map((atMs) => ({ atMs, text: '', about: [] }))
  const pace = new PlaybackTiming(madeUpFilm(2, { captions, changes: [] }))
  t.strictSame(
    [0, 6_000, 12_000, 18_000].map((ms) => pace.captionAt(ms)),
    [0, 1, 2, 3],
  )
  t.equal(pace.toVirtualMs(6_000), 0)
})
