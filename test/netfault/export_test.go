package netfault

// Lossy link parameters, exported for tests.
const (
	StallChance = stallChance
	ResetChance = resetChance
	MinStall    = minStall
)

// SetRandom replaces the random source for lossy links. It must return values between 0 and 1.
func (n *Network) SetRandom(random func() float64) { n.random = random }
