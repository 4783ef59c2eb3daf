COMPLETE=fish holdfast | source
