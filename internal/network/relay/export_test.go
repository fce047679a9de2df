package relay

// Probabilities and durations on a lossy link.
const (
	StallChance = stallChance
	ResetChance = resetChance
	MinStall    = minStall
)

// SetRandom replaces the random numbers, from 0 to 1, that decide what happens on a lossy link.
func (n *Network) SetRandom(random func() float64) { n.random = random }
